//! Keeps a method from making responses that cannot be sent.
//!
//! A handler that has started may hold the application's locks, so it is never paused. Instead, a call waits before its handler starts:
//!
//! * for a [turn](crate::peer::transfers), while the method's large responses to this peer are late;
//! * while one of those is beyond the peer's share of memory. That concerns all peers only if so many of them leave their responses
//!   unread that the pool is exhausted.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use super::admission::{Admission, Unanswered};
use crate::backend::{BidiError, SendHalf};
use crate::error::Limit;
use crate::messaging::rpc::messages::{keeping, parts_of, write_all};
use crate::node_state::NodeState;
use crate::node_state::memory::{Class, Lease};
use crate::node_state::overdrafts::{Overdraft, Overdrafts};
use crate::peer::PeerCore;
use crate::peer::limits::Held;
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
}

impl<'a> Throttle<'a> {
    fn own_overdrafts(self) -> &'a Overdrafts {
        &self.peer.limits().incoming.budgets(self.tier).overdrafts
    }

    /// The list, of the peer or of the node, that has an overdraft of this method.
    fn overdrawn(self) -> Option<&'a Overdrafts> {
        let lists = [self.own_overdrafts(), self.peer.memory.overdrafts(self.tier)];
        lists.into_iter().find(|list| list.contains(self.name))
    }

    /// If not, a method without a limit needs no [`admit`](Self::admit).
    pub(super) fn may_wait(self) -> bool {
        self.overdrawn().is_some() || self.responses.is_saturated()
    }

    /// Waits until the method has no overdraft.
    pub(super) async fn memory(self, admission: Admission<'_>) -> Result<(), Unanswered> {
        let limit = if self.peer.memory.is_bounded() {
            Limit::TotalMemory
        } else {
            Limit::PeerLargeRequests
        };
        while let Some(list) = self.overdrawn() {
            Box::pin(admission.wait(list.cleared(self.name).map(Some), admission.shed_by(), limit))
                .await?;
        }
        Ok(())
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
                transfer =
                    (expected.needs_turn() || self.overdrawn().is_some()).then_some(expected);
            }
            if let Some(expected) = &transfer {
                let waiting = async {
                    admission.turn(expected, expected.len).await?;
                    claiming_turn(expected, self.memory(admission)).await
                };
                expected.watch(|| expected.len, waiting).await?;
            }
            let Some(limit) = limit else { return Ok(Clearance { running: None, transfer }) };
            let running = Some(admission.permit(&limit.running).await?);
            if self.overdrawn().is_none() {
                return Ok(Clearance { running, transfer });
            }
        }
    }

    /// Waits for capacity to send a response that [needs memory](crate::node_state::memory::PeerMemory::covers).
    pub(super) async fn reserve(
        self,
        message: Message,
        is_typed: bool,
        permit: &Permit,
        Clearance { running, transfer }: Clearance,
        deadline: Instant,
    ) -> Held {
        let len = message.len();
        let limits = &self.peer.limits().incoming;
        let of_name = limits.calls_of(self.name);
        // The payload that a raw handler shares counts as the application's, except under `total_memory`.
        let charged =
            if is_typed || self.peer.memory.is_bounded() { len } else { message.buf.len() };
        let reserving = async {
            let lease = self.lease(charged, running).await;
            let mut held = limits.budgets(self.tier).hold(message, &of_name, permit).await;
            held.lease = Some(lease.into());
            held
        };
        if len <= CHUNK || self.tier == Tier::Reserved {
            return reserving.await;
        }
        of_name.response_len.store(len, Relaxed);
        let mut transfer = transfer.unwrap_or_else(|| self.transfer(deadline));
        transfer.len = len;
        let reserving = claiming_turn(&transfer, reserving).map(Ok::<_, Infallible>);
        let Ok(mut held) = transfer.watch(|| len, reserving).await;
        held.transfer = Some(transfer);
        held
    }

    /// A response beyond its peer's share is an overdraft until it has been sent. Frees the method's permit, `running`, once the
    /// peer's other calls can see that.
    async fn lease(self, len: usize, mut running: Option<Permit>) -> (Lease, Option<Overdraft>) {
        let (memory, own) = (&self.peer.memory, self.own_overdrafts());
        // Its handler had started before the overdraft. A further one would take the memory that other peers need.
        running.take_if(|_| own.contains(self.name));
        own.cleared(self.name).await;
        if let Some((lease, is_overdraft)) = memory.try_lease_response(self.tier, len) {
            return (lease, is_overdraft.then(|| own.add(self.name)));
        }
        let overdraft = (len > CHUNK).then(|| own.add(self.name));
        let _of_node = memory.overdrafts(self.tier).add(self.name);
        drop(running);
        (memory.lease(Class::ResponseToSend(self.tier), len).await, overdraft)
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
