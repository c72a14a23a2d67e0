//! The serving side of a batch: starts a task for each call, and sends the responses that are ready together.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::ReadBuf;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::Instrument;

use crate::admission::held::Held;
use crate::backend::{BackendLink, BidiError, DynLink, ReceiveHalf, SendHalf, Traffic};
use crate::error::CallError;
use crate::messaging::rpc::call::response::send_response;
use crate::messaging::rpc::call::server::{Callee, Server, Source, reject};
use crate::messaging::rpc::messages::{expect_end, keeping, read_exact, receive, write_all};
use crate::node_state::decisions::{log_decision, logs_decisions};
use crate::node_state::memory::Charge;
use crate::util::tasks::until;
use crate::util::yielding::after_ready_tasks;
use crate::wire::address::Address;
use crate::wire::batch::{
    BatchId, HEAD, Index, MAX_CALLS, MAX_MESSAGE, Malformed, Requests, put_opening,
};
use crate::wire::bidi::{Kind, Tier};
use crate::wire::frame::PREFIX;

/// So many bytes of responses stay in their batch even beside a backlog, because they take only one turn of the link.
const ONE_PACKET_BYTES: usize = 1200;

/// A request that has arrived.
struct Arrived {
    index: Index,
    tier: Tier,
    message: Bytes,
    at: Instant,
    /// Its part of `total_memory`.
    charge: Option<Charge>,
}

struct Response {
    index: Index,
    held: Held,
    deadline: Option<Instant>,
    _charge: Option<Charge>,
}

/// The calls of a batch, by index. Dropping it cancels them.
#[derive(Default)]
struct Calls {
    tasks: [Option<JoinHandle<()>>; MAX_CALLS],
    cancelled: [bool; MAX_CALLS],
}

impl Calls {
    /// Applies the cancellations that have arrived. Ready when the caller has left the batch, or has broken its rules.
    fn poll_cancellations(
        &mut self,
        cx: &mut Context<'_>,
        arriving: &mut impl ReceiveHalf,
        peer: &Address,
    ) -> Poll<()> {
        let mut indices = [0; MAX_CALLS];
        loop {
            let mut read = ReadBuf::new(&mut indices);
            if ready!(arriving.poll_read(cx, &mut read)).is_err() || read.filled().is_empty() {
                return Poll::Ready(());
            }
            for &call in read.filled() {
                let index = usize::from(call);
                if self.cancelled.get(index) != Some(&false) {
                    log_malformed(peer, Malformed::Cancellation(call));
                    return Poll::Ready(());
                }
                self.cancelled[index] = true;
                self.tasks[index].iter().for_each(JoinHandle::abort);
            }
        }
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.tasks.iter().flatten().for_each(JoinHandle::abort);
    }
}

pub(crate) fn log_malformed(peer: &Address, reason: Malformed) {
    log_decision!(%peer, %reason, "dropping a malformed batch of calls");
}

/// A request could not be read. That is no fault if the caller has cancelled the batch, or the connection has ended.
async fn log_early_end(arriving: &mut impl ReceiveHalf, peer: &Address, request: Index) {
    if expect_end(arriving).await.is_ok() {
        log_malformed(peer, Malformed::Incomplete(request));
    }
}

/// Serves a batch of `count` calls. Dropping this cancels them, except those whose responses have moved.
pub(crate) async fn serve<C: Callee>(
    callee: C,
    (id, count): (BatchId, u8),
    mut out: <C::Link as BackendLink>::SendHalf,
    mut arriving: <C::Link as BackendLink>::ReceiveHalf,
) -> Option<()> {
    let negotiated = callee.negotiated();
    let peer = &negotiated.peer.address;
    let mut requests = Requests::new(count).map_err(|reason| log_malformed(peer, reason)).ok()?;
    let (responses, finished) = mpsc::unbounded_channel();
    let (mut calls, mut index) = (Vec::with_capacity(count.into()), 0);
    let at = Instant::now();
    while requests.has_next() {
        let mut head = [0; HEAD];
        if read_exact(&mut arriving, &mut head[..]).await.is_err() {
            log_early_end(&mut arriving, peer, index).await;
            return None;
        }
        let (tier, len) =
            requests.read_head(head).map_err(|reason| log_malformed(peer, reason)).ok()?;
        let charge = negotiated.peer.memory.admit_call(tier, len);
        let Ok(message) = receive(&mut arriving, len).await.map(BytesMut::freeze) else {
            log_early_end(&mut arriving, peer, index).await;
            return None;
        };
        match charge {
            None => {
                let held = reject(&callee, CallError::TooMany);
                drop(responses.send(Response { index, held, deadline: None, _charge: None }));
            }
            charge => calls.push(Arrived { index, tier, message, at, charge }),
        }
        index += 1;
    }
    let calling = async {
        let mut running = Calls::default();
        if logs_decisions!() && negotiated.starts.try_lock().is_err() {
            log_decision!(%peer, calls = calls.len(), "an incoming batch waits for earlier ones to start");
        }
        let (mut turn, mut has_waited) = (negotiated.starts.lock().await, true);
        for call in calls {
            // Under overload the wait for a turn is long, and callers give up meanwhile.
            if has_waited
                && poll_fn(|cx| Poll::Ready(running.poll_cancellations(cx, &mut arriving, peer)))
                    .await
                    .is_ready()
            {
                return;
            }
            let index = usize::from(call.index);
            if !running.cancelled[index] {
                let task = serve_call(callee.clone(), id, call, responses.clone());
                // tokio moves a task's future a dozen times.
                let task = Box::pin(task.instrument(negotiated.span.clone()));
                running.tasks[index] = Some(negotiated.peer.node.runtime.spawn(task));
            }
            has_waited = turn.count().await;
        }
        drop((turn, responses));
        poll_fn(|cx| running.poll_cancellations(cx, &mut arriving, peer)).await;
    };
    tokio::select! {
        biased;
        sent = send_responses(&callee, id, finished, &mut out) => sent.ok()?,
        () = calling => return None,
    }
    out.finish();
    poll_fn(|cx| out.poll_done(cx)).await.ok()
}

async fn serve_call(
    callee: impl Callee,
    id: BatchId,
    call: Arrived,
    responses: mpsc::UnboundedSender<Response>,
) {
    let Arrived { index, tier, message, at, charge } = call;
    let server = Server { callee: &callee, tier };
    let Some((held, deadline)) = server.respond(Source::Read(message), at, false).await else {
        return;
    };
    let response = Response { index, held, deadline, _charge: charge };
    if response.held.message.len() <= PREFIX + MAX_MESSAGE {
        drop(responses.send(response));
    } else {
        move_response(callee, id, response);
    }
}

/// Sends a response on a stream of its own. The batch may end before that does.
fn move_response(callee: impl Callee, id: BatchId, response: Response) {
    let user = callee.negotiated().users.subscribe();
    let runtime = callee.negotiated().peer.node.runtime.clone();
    runtime.spawn(async move {
        let Response { index, held, deadline, _charge } = response;
        let (_user, negotiated) = (user, callee.negotiated());
        if let Some(Ok((mut out, _))) = until(deadline, pin!(negotiated.link.open_bidi())).await {
            let mut opening = BytesMut::new();
            put_opening(&mut opening, Kind::Moved, id, index);
            if write_all(&mut out, opening.freeze()).await.is_ok() {
                let _ = send_response(&mut out, held, deadline, &negotiated.peer.node).await;
            }
        }
    });
}

/// Ends when all calls have.
async fn send_responses(
    callee: &impl Callee,
    id: BatchId,
    mut finished: mpsc::UnboundedReceiver<Response>,
    out: &mut impl SendHalf,
) -> Result<(), BidiError> {
    out.set_traffic(Traffic::Batch);
    let len = |responses: &[Response]| -> usize {
        responses.iter().map(|response| 1 + response.held.message.len()).sum()
    };
    let mut written = 0;
    while let Some(first) = finished.recv().await {
        let mut responses = vec![first];
        if finished.sender_strong_count() > 0 {
            after_ready_tasks().await;
        }
        responses.extend(std::iter::from_fn(|| finished.try_recv().ok()));
        if written + len(&responses) > ONE_PACKET_BYTES && callee.negotiated().link.is_backlogged()
        {
            // A rejection has neither a deadline nor a permit, so nothing would bound its task.
            let moving = responses.extract_if(.., |response| response.deadline.is_some());
            moving.for_each(|response| move_response(callee.clone(), id, response));
        }
        let mut copies = BytesMut::with_capacity(len(&responses));
        for Response { index, held, .. } in &responses {
            copies.put_u8(*index);
            copies.extend_from_slice(&held.message.buf);
        }
        written += copies.len();
        write_all(out, keeping(copies, responses)).await?;
    }
    Ok(())
}
