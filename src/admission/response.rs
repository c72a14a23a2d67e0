//! Keeps a method from making responses that cannot be sent.
//!
//! A handler that has started may hold the application's locks, so a call waits before its handler starts:
//!
//! * for a [turn](super::transfers), while the method's large responses to this peer are late;
//! * for the memory of a response like the last one, if memory is short. That length is only a guess. So the call waits only while
//!   the method has responses that are not sent yet, which leave without the help of any handler.
//!
//! In a burst all handlers have started before the first response shows its length. The [`Backstop`] is for those.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::backstop::Backstop;
use super::held::{Held, ResponseMemory};
use super::incoming::{Admission, MethodLimit, Unanswered};
use super::limits::Limits;
use super::permits::Permit;
use super::transfers::{Flow, REPORT_INTERVAL, Transfer, Transfers};
use crate::error::Limit;
use crate::node_state::memory::{Charge, Holder};
use crate::wire::bidi::Tier;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

#[derive(Clone, Copy)]
pub(crate) struct Throttle<'a> {
    pub(crate) limits: &'a Limits,
    pub(crate) responses: &'a Arc<Transfers>,
    /// Each of the method's responses that is charged to the node's memory holds a receiver, whatever its peer.
    pub(crate) unsent: &'a watch::Sender<()>,
    pub(crate) name: &'a Arc<str>,
    pub(crate) tier: Tier,
    /// What the call had left when it arrived.
    pub(crate) time_left: Duration,
}

/// What a call has waited for.
#[derive(Default)]
pub(crate) struct Clearance {
    /// Of the method's limit.
    pub(crate) running: Option<Permit>,
    /// For the response, if that is expected to be large.
    transfer: Option<Box<Transfer>>,
    pub(crate) memory: Option<Charge>,
}

impl Throttle<'_> {
    fn may_lack_memory(self) -> bool {
        self.limits.memory.account.is_under_pressure() && !self.unsent.is_closed()
    }

    /// If not, a method without a limit needs no [`admit`](Self::admit).
    pub(crate) fn may_wait(self) -> bool {
        self.may_lack_memory() || self.responses.is_saturated()
    }

    /// The holder of the response, and its likely length. That is unknown before the method's first response to this peer.
    fn expected(self) -> (Arc<Holder>, Option<u64>) {
        let limits = &self.limits.incoming;
        let of_name = limits.calls_of(self.name);
        let len = of_name.response_len.load(Relaxed) as u64;
        let is_known = len > 0 || limits.has_had_small_response(self.name);
        (Arc::clone(&of_name.responses(&self.limits.memory).holder), is_known.then_some(len))
    }

    /// The response was small, although memory was reserved for it.
    pub(crate) fn lower_guess(self) {
        let len = &self.limits.incoming.calls_of(self.name).response_len;
        len.store(len.load(Relaxed) / 2, Relaxed);
    }

    /// The memory for a response of the likely length. A peer without unsent responses does not wait because of that guess.
    fn try_reserve(self) -> Option<Charge> {
        let (holder, len) = self.expected();
        holder.try_charge_first(len)
    }

    /// What may pause the running handler. Raft's never are, because the application's calls may wait for them.
    pub(crate) fn backstop(self) -> Option<Arc<Backstop>> {
        if !self.limits.memory.account.is_nearly_full() || self.tier == Tier::Reserved {
            return None;
        }
        let of_name = self.limits.incoming.calls_of(self.name);
        Some(Arc::clone(of_name.responses(&self.limits.memory)))
    }

    fn lacks_memory(self) -> bool {
        self.may_lack_memory() && self.try_reserve().is_none()
    }

    /// Waits for the memory of the response, if that is short.
    pub(crate) async fn memory(
        self,
        admission: Admission<'_>,
    ) -> Result<Option<Charge>, Unanswered> {
        if !self.may_lack_memory() {
            return Ok(None);
        }
        if let memory @ Some(_) = self.try_reserve() {
            return Ok(memory);
        }
        let (holder, expected) = self.expected();
        let len = expected.unwrap_or(0);
        let waiting = async {
            while !self.unsent.is_closed() {
                tokio::select! {
                    biased;
                    memory = holder.wait_for(len, || holder.try_charge_first(expected)) => return Some(memory),
                    () = self.unsent.closed() => {}
                }
            }
            None
        };
        let (by, state) = (admission.shed_by(), || holder.describe(len));
        Box::pin(admission.wait(waiting.map(Some), by, Limit::TotalMemory, state)).await
    }

    /// For a response that is as long as the method's latest large one.
    fn transfer(self, deadline: Instant) -> Box<Transfer> {
        let of_name = self.limits.incoming.calls_of(self.name);
        let flow = Flow::new(of_name.id, self.time_left);
        Box::new(self.responses.begin(flow, of_name.response_len.load(Relaxed), deadline))
    }

    /// Waits until the handler may start. The method's permit comes last, so that other peers can use it meanwhile.
    pub(crate) async fn admit(
        self,
        admission: Admission<'_>,
        limit: Option<&MethodLimit>,
    ) -> Result<Clearance, Unanswered> {
        let mut transfer = None;
        loop {
            if transfer.is_none() && self.may_wait() {
                let expected = self.transfer(admission.deadline);
                transfer = (expected.needs_turn() || self.lacks_memory()).then_some(expected);
            }
            let memory = match &transfer {
                None => self.memory(admission).await?,
                Some(expected) => {
                    let waiting = async {
                        admission.turn(expected, expected.len).await?;
                        claiming_turn(expected, self.memory(admission)).await
                    };
                    expected.watch(|| expected.len, waiting).await?
                }
            };
            let Some(limit) = limit else {
                return Ok(Clearance { running: None, transfer, memory });
            };
            // The calls in the limit's queue must not keep memory from those that run.
            drop(memory);
            let running = Some(admission.permit(&limit.running).await?);
            if !self.may_lack_memory() {
                return Ok(Clearance { running, transfer, memory: None });
            }
            if let memory @ Some(_) = self.try_reserve() {
                return Ok(Clearance { running, transfer, memory });
            }
        }
    }

    /// Charges a response that is not small, and waits for capacity to send it.
    pub(crate) async fn reserve(
        self,
        mut message: Message,
        permit: &Permit,
        Clearance { running, transfer, memory }: Clearance,
        deadline: Instant,
    ) -> Held {
        let len = message.len();
        let limits = &self.limits.incoming;
        let of_name = limits.calls_of(self.name);
        of_name.response_len.store(len, Relaxed);
        drop(memory);
        let responses = of_name.responses(&self.limits.memory);
        let holder = &responses.holder;
        let memory = Box::new(ResponseMemory {
            _own: holder.charge(message.buf.len() as u64),
            _shared: message.shared_mut().map(|part| holder.charge_shared(part)),
            _unsent: [self.unsent.subscribe(), responses.hold()],
        });
        // Only now, so that the method's next call sees this response.
        drop(running);
        let reserving = async {
            let mut held = limits.hold(self.tier, message, &of_name, permit).await;
            held.memory = Some(memory);
            held
        };
        if len <= CHUNK || self.tier == Tier::Reserved {
            return reserving.await;
        }
        let mut transfer = transfer.unwrap_or_else(|| self.transfer(deadline));
        transfer.len = len;
        let reserving = claiming_turn(&transfer, reserving).map(Ok::<_, Infallible>);
        let Ok(mut held) = transfer.watch(|| len, reserving).await;
        held.transfer = Some(transfer);
        held
    }
}

/// Runs `work` for a response that goes on without a turn. It takes one all the same, so that new calls wait until it is sent.
pub(crate) async fn claiming_turn<T>(transfer: &Transfer, work: impl Future<Output = T>) -> T {
    let claim = async {
        loop {
            transfer.turn(0).await;
            sleep(REPORT_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        never = claim => never,
    }
}
