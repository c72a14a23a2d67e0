//! Keeps a method from making responses that cannot be sent.
//!
//! A handler that has started may hold the application's locks, so a call waits before its handler starts:
//!
//! * for a [turn](crate::peer::transfers), while the method's large responses to this peer are late;
//! * for the memory of a response like the last one, if memory is short. That length is only a guess. So the call waits only while
//!   the method has responses that are not sent yet, which leave without the help of any handler.
//!
//! In a burst all handlers have started before the first response shows its length. The [`Backstop`] is for those.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::admission::{Admission, Unanswered};
use crate::backend::{BidiError, SendHalf};
use crate::error::Limit;
use crate::messaging::rpc::messages::{keeping, parts_of, write_all};
use crate::node_state::NodeState;
use crate::node_state::memory::{Backstop, Charge, Holder};
use crate::peer::PeerCore;
use crate::peer::limits::{Held, ResponseMemory};
use crate::peer::permits::Permit;
use crate::peer::pipeline::table::MethodLimit;
use crate::peer::transfers::{Flow, REPORT_INTERVAL, Transfer, Transfers};
use crate::util::tasks::until;
use crate::wire::bidi::Tier;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

/// A large response is written in at least so many pieces, whose acknowledgements show its progress.
const MIN_PIECES: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Throttle<'a> {
    pub(super) peer: &'a PeerCore,
    pub(super) responses: &'a Arc<Transfers>,
    /// See [`Entry::unsent`](crate::peer::pipeline::table::Entry::unsent).
    pub(super) unsent: &'a watch::Sender<()>,
    pub(super) name: &'a Arc<str>,
    pub(super) tier: Tier,
    /// What the call had left when it arrived.
    pub(super) time_left: Duration,
}

/// What a call has waited for.
#[derive(Default)]
pub(super) struct Clearance {
    /// Of the method's limit.
    pub(super) running: Option<Permit>,
    /// For the response, if that is expected to be large.
    transfer: Option<Box<Transfer>>,
    pub(super) memory: Option<Charge>,
}

impl Throttle<'_> {
    fn may_lack_memory(self) -> bool {
        self.peer.memory.account.is_under_pressure() && !self.unsent.is_closed()
    }

    /// If not, a method without a limit needs no [`admit`](Self::admit).
    pub(super) fn may_wait(self) -> bool {
        self.may_lack_memory() || self.responses.is_saturated()
    }

    /// The holder of the response, and its likely length. That is unknown before the method's first response to this peer.
    fn expected(self) -> (Arc<Holder>, Option<u64>) {
        let limits = &self.peer.limits().incoming;
        let of_name = limits.calls_of(self.name);
        let len = of_name.response_len.load(Relaxed) as u64;
        let is_known = len > 0 || limits.has_had_small_response(self.name);
        (Arc::clone(&of_name.responses(&self.peer.memory).holder), is_known.then_some(len))
    }

    /// The response was small, although memory was reserved for it.
    pub(super) fn lower_guess(self) {
        let len = &self.peer.limits().incoming.calls_of(self.name).response_len;
        len.store(len.load(Relaxed) / 2, Relaxed);
    }

    /// The memory for a response of the likely length. A peer without unsent responses does not wait because of that guess.
    fn try_reserve(self) -> Option<Charge> {
        let (holder, len) = self.expected();
        holder.try_charge_first(len)
    }

    /// What may pause the running handler. Raft's never are, because the application's calls may wait for them.
    pub(super) fn backstop(self) -> Option<Arc<Backstop>> {
        if !self.peer.memory.account.is_nearly_full() || self.tier == Tier::Reserved {
            return None;
        }
        let of_name = self.peer.limits().incoming.calls_of(self.name);
        Some(Arc::clone(of_name.responses(&self.peer.memory)))
    }

    fn lacks_memory(self) -> bool {
        self.may_lack_memory() && self.try_reserve().is_none()
    }

    /// Waits for the memory of the response, if that is short.
    pub(super) async fn memory(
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
        let of_name = self.peer.limits().incoming.calls_of(self.name);
        let flow = Flow::new(of_name.id, self.time_left);
        Box::new(self.responses.begin(flow, of_name.response_len.load(Relaxed), deadline))
    }

    /// Waits until the handler may start. The method's permit comes last, so that other peers can use it meanwhile.
    pub(super) async fn admit(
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
    pub(super) async fn reserve(
        self,
        mut message: Message,
        permit: &Permit,
        Clearance { running, transfer, memory }: Clearance,
        deadline: Instant,
    ) -> Held {
        let len = message.len();
        let limits = &self.peer.limits().incoming;
        let of_name = limits.calls_of(self.name);
        of_name.response_len.store(len, Relaxed);
        drop(memory);
        let responses = of_name.responses(&self.peer.memory);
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
async fn claiming_turn<T>(transfer: &Transfer, work: impl Future<Output = T>) -> T {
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

/// Subtracts its bytes from a count when the transport drops it, which is when the peer has them.
struct Unacknowledged(Arc<AtomicUsize>, usize);

impl Drop for Unacknowledged {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

/// Sends a response on a stream of its own, and waits until the caller has it.
pub(super) async fn send_response(
    out: &mut impl SendHalf,
    mut response: Held,
    deadline: Option<Instant>,
    node: &NodeState,
) -> Result<(), BidiError> {
    let transfer = response.transfer.take();
    let parts = parts_of(response, node);
    let Some(transfer) = transfer else {
        return send(out, parts, deadline).await;
    };
    let missing = Arc::new(AtomicUsize::new(transfer.len));
    let piece_len = CHUNK.min(transfer.len.div_ceil(MIN_PIECES));
    let pieces = parts.flat_map(|part| {
        (0..part.len())
            .step_by(piece_len)
            .map(move |at| part.slice(at..part.len().min(at + piece_len)))
    });
    let pieces = pieces.map(|piece| {
        let count = Unacknowledged(Arc::clone(&missing), piece.len());
        keeping(piece, count)
    });
    Box::pin(
        transfer
            .watch(|| missing.load(Relaxed), claiming_turn(&transfer, send(out, pieces, deadline))),
    )
    .await
}

async fn send(
    out: &mut impl SendHalf,
    parts: impl Iterator<Item = Bytes>,
    deadline: Option<Instant>,
) -> Result<(), BidiError> {
    let writing = async {
        for part in parts {
            write_all(out, part).await?;
        }
        Ok(())
    };
    // A caller that neither reads nor cancels must not keep the response's capacity.
    until(deadline, pin!(writing)).await.unwrap_or(Ok(()))?;
    out.finish();
    poll_fn(|cx| out.poll_done(cx)).await
}
