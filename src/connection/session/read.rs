//! The reading side of a session: the control lane, and the lanes that the peer opens.

use std::collections::HashSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, coop, yield_now};
use tokio::time::{sleep, timeout};
use tracing::{Instrument, Span};

use super::{Shared, spans, work};
use crate::error::AssociationError;
use crate::lane::Lane;
use crate::link::Link;
use crate::node::memory::Class;
use crate::peer::inbound::stream::{ControlReader, Intake};
use crate::peer::limits::bidi_streams;
use crate::stats::Lost;
use crate::sync::Mutex;
use crate::tasks::{TURN, after_ready_tasks};
use crate::tell::hand_over::HandOver;
use crate::wire::control::{Control, GoodbyeReason};
use crate::{gossip, rpc};

/// How long received tells wait for the user to set a handler before the node logs a warning.
const NO_HANDLER: Duration = Duration::from_secs(3);

/// How often a node without handlers for calls and byte streams looks for some, once the peer has tried to use them.
const HANDLERS_CHECKED: Duration = Duration::from_secs(1);

/// How many calls and byte streams are started before other tasks get their turn. The runtime has no priorities, so gossip's
/// tasks wait behind every call that was started. The other calls wait in the connection, where they delay nothing.
const STARTED_TOGETHER: u64 = 16;

/// If a handler occupies a worker thread of the runtime for so long, the node logs a warning. Shorter delays also
/// happen on a busy machine.
const BLOCKS: Duration = Duration::from_secs(1);

pub(super) async fn read_control<L: Link>(
    shared: &Shared<L>,
    mut reader: ControlReader<L::Reader>,
) -> Result<(), AssociationError> {
    while let Some(message) = reader.next().await? {
        // A peer can send any number of messages at once, and other tasks need the thread.
        coop::consume_budget().await;
        match message {
            // The peer repeats these over the new connection.
            Control::Ack { .. }
            | Control::Failed { .. }
            | Control::Unhandled { .. }
            | Control::Probe(_)
                if shared.replaced.initialized() => {}
            Control::Ack { lane: Lane::Tell(n), next } => {
                shared.signs.fetch_add(1, Ordering::Relaxed);
                let lane = shared.peer.lanes.get(usize::from(n));
                let lane = lane.ok_or_else(|| unknown(Lane::Tell(n)))?;
                let failed = lane.ack(next).map_err(AssociationError::Protocol)?;
                if failed.frames > 0 {
                    shared.peer.status().note_failed_tells(n, failed);
                }
                if let Some(returned) = lane.take_returned() {
                    shared.peer.status().returned.push(returned);
                    shared.peer.wake.notify_one();
                }
            }
            Control::Failed { lane: Lane::Tell(n), tells, bytes } => {
                let lane = shared.peer.lanes.get(usize::from(n));
                let lane = lane.ok_or_else(|| unknown(Lane::Tell(n)))?;
                lane.failed(Lost { frames: tells, bytes });
            }
            Control::Unhandled { lane: Lane::Tell(n), runs } => {
                let lane = shared.peer.lanes.get(usize::from(n));
                lane.ok_or_else(|| unknown(Lane::Tell(n)))?.unhandled(&runs);
            }
            Control::Ack { lane, .. }
            | Control::Failed { lane, .. }
            | Control::Unhandled { lane, .. } => return Err(unknown(lane)),
            Control::Goodbye { reason } => {
                // The peer waits a moment for our last acknowledgements, so send them now.
                shared.peer.inbound.ack_soon();
                return Err(match reason {
                    GoodbyeReason::ShutDown => AssociationError::Goodbye,
                    GoodbyeReason::Idle => AssociationError::Idle,
                });
            }
            Control::Probe(probe) => shared.peer.detector.receive(&shared.peer, &probe),
            Control::Unknown => {}
            Control::Hello(_) | Control::Accepted(_) => {
                return Err(AssociationError::Protocol("duplicate hello".into()));
            }
        }
    }
    Err(AssociationError::Protocol("the control lane ended without a goodbye".into()))
}

fn unknown(lane: Lane) -> AssociationError {
    AssociationError::Protocol(format!("acknowledgement for the unused {lane} lane"))
}

/// Accepts the lanes and bidirectional streams that the peer opens, and starts a task for each. A lane's reader also waits for
/// the lane's header, so a lane that never sends one does not hold up the others.
pub(super) async fn accept_streams<L: Link>(
    shared: Arc<Shared<L>>,
) -> Result<(), AssociationError> {
    let open = Arc::new(Mutex::new(HashSet::new()));
    let mut tasks = JoinSet::new();
    let mut lanes = 0;
    let (mut started, mut permitted) = (0_u64, false);
    // Each lane is opened once, and its id is a `u8`. QUIC alone would let a peer open and reset streams without
    // end.
    while lanes <= u8::MAX.into() {
        // Frees the memory of tasks that have ended.
        while tasks.try_join_next().is_some() {}
        // Not before there are calls or byte streams, because quinn allocates memory for each permitted stream.
        if started > 0 && !permitted && shared.handlers.accept_bidi() {
            shared.link.permit_bidi(bidi_streams(&shared.peer.node.config));
            permitted = true;
        }
        tokio::select! {
            biased;
            reader = shared.link.accept_lane() => {
                lanes += 1_usize;
                let (reader, open) = (reader?, Arc::clone(&open));
                let span = spans::receive(&shared.span, None);
                tasks.spawn(work(&shared, span, |shared| async move {
                    read_lane(&shared, Intake::new(reader), &open).await
                }));
            }
            stream = shared.link.accept_bidi() => {
                // Calls arrive in batches, and this `select!` costs too much to run for each.
                let mut next = Poll::Ready(stream);
                while let Poll::Ready(stream) = next {
                    tasks.spawn(serve_bidi(&shared, stream?));
                    started += 1;
                    if started.is_multiple_of(STARTED_TOGETHER) {
                        after_ready_tasks().await;
                        break;
                    }
                    next = poll_fn(|cx| Poll::Ready(pin!(shared.link.accept_bidi()).poll(cx))).await;
                }
            }
            Some(_) = tasks.join_next() => {}
            // The peer may still hold a refused stream when a handler is set, and can open no other.
            () = async { sleep(HANDLERS_CHECKED).await }, if started > 0 && !permitted => {}
        }
    }
    Err(AssociationError::Protocol("more streams than there are lanes".into()))
}

/// The task of one call or byte stream. If a handler panics while it is dropped, that ends this stream alone.
fn serve_bidi<L: Link>(
    shared: &Arc<Shared<L>>,
    (out, arriving): (L::SendHalf, L::ReceiveHalf),
) -> impl Future<Output = ()> + use<L> {
    let user = shared.users.subscribe();
    let (shared, span) = (Arc::clone(shared), shared.span.clone());
    let serve = async move {
        rpc::serve(&shared, out, arriving).await;
        drop(user);
    };
    // tokio moves a task's future a dozen times, and this one has 2 kB.
    Box::pin(serve.instrument(span))
}

async fn read_lane<L: Link>(
    shared: &Shared<L>,
    mut intake: Intake<L::Reader>,
    open: &Mutex<HashSet<Lane>>,
) -> Result<(), AssociationError> {
    let (lane, first) = intake.header().await?;
    // A lane of a later version. Dropping its reader stops this stream alone.
    let Ok(lane) = lane else { return Ok(()) };
    spans::name_lane(&Span::current(), lane);
    if !open.lock().insert(lane) {
        return Err(AssociationError::Protocol(format!("duplicate {lane} lane")));
    }
    intake.count(&shared.peer.inbound.arrivals);
    match lane {
        Lane::Control => Err(AssociationError::Protocol("duplicate control lane".into())),
        Lane::Gossip => gossip::read(shared, intake).await,
        Lane::Tell(_) => read_tells(shared, intake, lane, first).await,
    }
}

async fn read_tells<L: Link>(
    shared: &Shared<L>,
    mut intake: Intake<L::Reader>,
    id: Lane,
    first: u64,
) -> Result<(), AssociationError> {
    // Until the user has set a handler, nothing is read, so tells wait at the sender.
    shared.handlers.serving.wait().await;
    wait_for_handler(shared).await;
    let inbound = &shared.peer.inbound;
    let Some(lane) = inbound.lane(shared.inbound_epoch, id) else {
        // A newer connection has taken over. Stopping this stream before the link closes would break the protocol.
        return Err(shared.link.closed().await);
    };
    let resume = shared.resume.as_ref().and_then(|resume| resume.next_of(shared.instance, id));
    if let Some(next) = resume.filter(|next| first < *next) {
        let text = format!("the {id} lane begins at {first}, but this node asked for {next}");
        return Err(AssociationError::Protocol(text));
    }
    intake.ask(inbound.large().within(shared.peer.memory.as_ref(), Class::Tell));
    let (mut next, mut worked) = (first, Duration::ZERO);
    loop {
        // Read nothing while the handler is busy. The connection's windows limit how much can wait there.
        lane.free().await;
        let run = tokio::select! {
            biased;
            _ = shared.replaced.wait() => {
                // The new connection needs the capacity of a large tell. The stream itself stays open, because the peer may
                // not have moved over yet.
                let _reader = intake.into_reader();
                return Err(shared.link.closed().await);
            }
            run = intake.run() => run?,
        };
        let Some(run) = run else { return Ok(()) };
        let frames = run.frames;
        let taken = lane.take(shared.inbound_epoch, next, run).await;
        let Some(taken) = taken.map_err(|e| AssociationError::Protocol(e.to_string()))? else {
            return Err(shared.link.closed().await);
        };
        next += frames;
        worked += hand_over(shared, HandOver::new(shared.sender(), taken)).await;
        // Let other tasks run now and then, even if this lane always has something to read.
        if worked > TURN {
            worked = Duration::ZERO;
            yield_now().await;
        }
        coop::consume_budget().await;
    }
}

/// Waits until the user has set any handler for tells.
async fn wait_for_handler<L: Link>(shared: &Shared<L>) {
    let mut handler = pin!(async {
        tokio::select! {
            biased;
            _ = shared.handlers.tells_since.wait() => {}
            _ = shared.handlers.routed_since.wait() => {}
        }
    });
    match timeout(NO_HANDLER, &mut handler).await {
        Ok(()) => {}
        Err(_) => {
            if shared.peer.node.may_log(Instant::now()) {
                tracing::warn!(
                    "received tells, but no handler is registered: call `on_tell`, `tell_channel` or `start`"
                );
            }
            handler.await
        }
    }
}

/// Calls the handler, and returns for how long it has run. If it has to wait, it goes on in a task of its own, because it must not
/// end with the connection.
async fn hand_over<L: Link>(shared: &Shared<L>, tells: HandOver) -> Duration {
    let begun = tokio::time::Instant::now();
    let (name, mut handling) = shared.handlers.take(tells);
    let node = Arc::clone(&shared.peer.node);
    let mut watched = move |context: &mut Context<'_>| {
        let begun = Instant::now();
        let polled = handling.as_mut().poll(context);
        let took = begun.elapsed();
        let is_news = || node.log_of_blocking.lock().line(begun);
        if took > BLOCKS && is_news() {
            tracing::warn!(
                handler = name,
                ?took,
                "the handler is blocking a runtime worker thread: use `on_tell_blocking` or `TellSink::blocking`"
            );
        }
        polled
    };
    let waits = poll_fn(|context| Poll::Ready(watched(context).is_pending())).await;
    let worked = begun.elapsed();
    if waits {
        let peer = Arc::clone(&shared.peer);
        let rest = async move {
            // A new task runs next, but this handler has had its turn.
            if worked > TURN {
                yield_now().await;
            }
            tokio::select! {
                biased;
                () = peer.inbound.over() => {}
                () = poll_fn(watched) => {}
            }
        };
        tokio::spawn(rest.in_current_span());
    }
    worked
}
