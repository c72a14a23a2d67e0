//! The reading side of a link: the control lane, and the lanes that the peer opens.

use std::collections::HashSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::task::{JoinSet, coop};
use tokio::time::sleep;
use tracing::{Instrument, Span};

use super::{Shared, bidi, spans, work};
use crate::admission::limits::bidi_streams;
use crate::backend::BackendLink;
use crate::error::AssociationError;
use crate::messaging::gossip;
use crate::messaging::tell::{self, acks};
use crate::peer::inbound::stream::{ControlReader, Intake};
use crate::util::standby::cover;
use crate::util::sync::Mutex;
use crate::util::yielding::Starts;
use crate::wire::context::Values;
use crate::wire::control::{Control, GoodbyeReason};
use crate::wire::lane::Lane;

/// How often a node without handlers for calls and byte streams looks for some, once the peer has tried to use them.
const HANDLERS_CHECKED: Duration = Duration::from_secs(1);

/// The peer may open so many calls and byte streams at first. Whenever a quarter of them are open, it gets so many times as
/// many, up to what the limits need.
const FIRST_PERMITTED: u32 = 512;
const PERMITTED_GROWTH: u32 = 8;

pub(super) async fn read_control<L: BackendLink>(
    shared: &Shared<L>,
    mut reader: ControlReader<L::Reader>,
) -> Result<(), AssociationError> {
    while let Some(message) = reader.next().await? {
        // A peer can send any number of messages at once, and other tasks need the thread.
        coop::consume_budget().await;
        match message {
            Control::Hello(_) | Control::Accepted(_) => {
                return Err(AssociationError::Protocol("duplicate hello".into()));
            }
            Control::Goodbye { reason } => {
                // The peer waits a moment for our last acknowledgements, so send them now.
                shared.peer.inbound.ack_soon();
                return Err(match reason {
                    GoodbyeReason::ShutDown => AssociationError::Goodbye,
                    GoodbyeReason::Idle => AssociationError::Idle,
                });
            }
            // The peer repeats the others over the new connection.
            _ if shared.replaced.initialized() => {}
            Control::Context { version, values } => {
                let malformed = || AssociationError::Protocol("a malformed context".into());
                shared.peer.inbound.context().set(Values::decode(&values).ok_or_else(malformed)?);
                shared.seen_context.store(version, Ordering::Release);
                shared.peer.inbound.ack_soon();
            }
            Control::ContextSeen { version } => shared.peer.on_context_seen(version),
            message => {
                // The peer repeats no `Ack` while it reports the progress of its mailboxes.
                if matches!(
                    message,
                    Control::Ack { .. } | Control::Deferred { .. } | Control::Settled { .. }
                ) {
                    shared.signs.fetch_add(1, Ordering::Relaxed);
                }
                acks::receive(&shared.peer, message).map_err(AssociationError::Protocol)?;
            }
        }
    }
    Err(AssociationError::Protocol("the control lane ended without a goodbye".into()))
}

/// Accepts the lanes and bidirectional streams that the peer opens, and starts a task for each. A lane's reader also waits for
/// the lane's header, so a lane that never sends one does not hold up the others.
pub(super) async fn accept_streams<L: BackendLink>(
    shared: Arc<Shared<L>>,
) -> Result<(), AssociationError> {
    let open = Arc::new(Mutex::new(HashSet::new()));
    let mut tasks = JoinSet::new();
    let mut lanes = 0;
    let (mut started, mut permitted) = (Starts::default(), 0);
    let needed = bidi_streams(&shared.peer.node.config);
    // The large responses to this node's batches, and gRPC's server streams, come on streams that the peer opens.
    let awaits_responses = || shared.peer.batches.count() > 0 || shared.peer.call_stats().made > 0;
    // Each lane is opened once, and its id is a `u8`. QUIC alone would let a peer open and reset streams without
    // end.
    while lanes <= u8::MAX.into() {
        // Frees the memory of tasks that have ended.
        while tasks.try_join_next().is_some() {}
        // Not before there are calls or byte streams, because quinn allocates memory for each permitted stream.
        if started.0 > 0
            && permitted < needed
            && (permitted > 0 || shared.handlers.accept_bidi() || awaits_responses())
        {
            let is_busy = shared.users.receiver_count() >= permitted as usize / 4;
            let wanted = if is_busy { PERMITTED_GROWTH * permitted } else { permitted };
            let due = wanted.max(FIRST_PERMITTED).min(needed);
            if due > permitted {
                shared.link.permit_bidi(due);
                permitted = due;
            }
        }
        tokio::select! {
            biased;
            reader = shared.link.accept_lane() => {
                lanes += 1_usize;
                let (reader, open) = (reader?, Arc::clone(&open));
                let span = spans::receive(&shared.span, None);
                tasks.spawn(cover(work(&shared, span, |shared| async move {
                    read_lane(&shared, Intake::new(reader), &open).await
                })));
            }
            stream = shared.link.accept_bidi() => {
                // Streams arrive many at a time, and this `select!` costs too much to run for each.
                let mut next = Poll::Ready(stream);
                while let Poll::Ready(stream) = next {
                    tasks.spawn(serve_bidi(&shared, stream?));
                    if started.count().await {
                        break;
                    }
                    next = poll_fn(|cx| Poll::Ready(pin!(shared.link.accept_bidi()).poll(cx))).await;
                }
            }
            Some(_) = tasks.join_next() => {}
            // The peer may still hold a refused stream when a handler is set, and can open no other.
            () = async { sleep(HANDLERS_CHECKED).await }, if started.0 > 0 && permitted == 0 => {}
        }
    }
    Err(AssociationError::Protocol("more streams than there are lanes".into()))
}

/// The task of one call or byte stream. If a handler panics while it is dropped, that ends this stream alone.
fn serve_bidi<L: BackendLink>(
    shared: &Arc<Shared<L>>,
    (out, arriving): (L::SendHalf, L::ReceiveHalf),
) -> impl Future<Output = ()> + use<L> {
    let user = shared.users.subscribe();
    let (shared, span) = (Arc::clone(shared), shared.span.clone());
    let serve = async move {
        bidi::serve(&shared, out, arriving).await;
        drop(user);
    };
    // tokio moves a task's future a dozen times, and this one has 2 kB.
    Box::pin(serve.instrument(span))
}

async fn read_lane<L: BackendLink>(
    shared: &Arc<Shared<L>>,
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
    intake.gather_in(&shared.peer.node.buffers);
    match lane {
        Lane::Control => Err(AssociationError::Protocol("duplicate control lane".into())),
        Lane::Gossip => {
            gossip::read::read(shared, &shared.handlers.pipeline, &shared.handlers.gossip, intake)
                .await
        }
        Lane::Tell(_) => {
            let read = move |shared: Arc<Shared<L>>| async move {
                tell::read::read(&shared, &shared.handlers.tells, intake, lane, first).await
            };
            // Handlers may compute, so they run neither on the standby thread nor on an isolated runtime.
            let mut reader = JoinSet::new();
            reader.spawn_on(work(shared, Span::current(), read), &shared.peer.node.application);
            reader.join_next().await;
            Ok(())
        }
    }
}
