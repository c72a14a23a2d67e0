//! Reads a tell lane, and hands its tells over to their handlers.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::task::{coop, yield_now};
use tokio::time::timeout;
use tracing::Instrument;

use super::hand_over::HandOver;
use super::routes::Routes;
use crate::backend::BackendLink;
use crate::error::AssociationError;
use crate::node_state::NodeState;
use crate::peer::PeerCore;
use crate::peer::inbound::stream::Intake;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::util::yielding::TURN;
use crate::wire::lane::Lane;

/// How long received tells wait for the user to set a handler before the node logs a warning.
const NO_HANDLER: Duration = Duration::from_secs(3);

/// If a handler occupies a worker thread of the runtime for so long, the node logs a warning. Shorter delays also
/// happen on a busy machine.
const BLOCKS: Duration = Duration::from_secs(1);

pub(crate) async fn read<L: BackendLink>(
    negotiated: &NegotiatedLink<L>,
    routes: &Arc<Routes>,
    mut intake: Intake<L::Reader>,
    id: Lane,
    first: u64,
) -> Result<(), AssociationError> {
    // Until the user has set a handler, nothing is read, so tells wait at the sender.
    routes.pipeline.serving.wait().await;
    wait_for_handler(routes, &negotiated.peer.node).await;
    let inbound = &negotiated.peer.inbound;
    let Some(lane) = inbound.lane(negotiated.inbound_epoch, id) else {
        // A newer connection has taken over. Stopping this stream before the link closes would break the protocol.
        return Err(negotiated.link.closed().await);
    };
    let resume =
        negotiated.resume.as_ref().and_then(|resume| resume.next_of(negotiated.instance, id));
    if let Some(next) = resume.filter(|next| first < *next) {
        let text = format!("the {id} lane begins at {first}, but this node asked for {next}");
        return Err(AssociationError::Protocol(text));
    }
    intake.charge_as_tells(&negotiated.peer.memory, inbound.large());
    let (mut next, mut worked) = (first, Duration::ZERO);
    let mut former = inbound.former_tells();
    loop {
        // Read nothing while the handler is busy. The connection's windows limit how much can wait there.
        lane.free().await;
        let next_run = async {
            let run = intake.run().await;
            if let Ok(Some(run)) = &run {
                former.wait_before(run, &lane, negotiated.tell_lanes == 1).await;
            }
            run
        };
        let run = tokio::select! {
            biased;
            _ = negotiated.replaced.wait() => {
                // The new connection needs the capacity of a large tell. The stream itself stays open, because the peer may
                // not have moved over yet.
                let _reader = intake.into_reader();
                return Err(negotiated.link.closed().await);
            }
            run = next_run => run?,
        };
        let Some(run) = run else { return Ok(()) };
        let frames = run.frames;
        let taken = lane.take(negotiated.inbound_epoch, next, run).await;
        let Some(taken) = taken.map_err(|e| AssociationError::Protocol(e.to_string()))? else {
            return Err(negotiated.link.closed().await);
        };
        next += frames;
        let from = negotiated.sender();
        worked +=
            hand_over(&negotiated.peer, routes, HandOver::new(from, taken, routes.pipeline.pass()))
                .await;
        // Let other tasks run now and then, even if this lane always has something to read.
        if worked > TURN {
            worked = Duration::ZERO;
            yield_now().await;
        }
        coop::consume_budget().await;
    }
}

/// Waits until the user has set any handler for tells.
async fn wait_for_handler(routes: &Routes, node: &NodeState) {
    if timeout(NO_HANDLER, routes.any_set()).await.is_err() && node.may_log(Instant::now()) {
        tracing::warn!(
            "received tells, but no handler is registered: call `Topic::serve`, `on_tell` or `start`"
        );
    }
    routes.any_set().await;
}

/// Calls the handler, and returns for how long it has run. If it has to wait, it goes on in a task of its own, because it must not
/// end with the connection.
async fn hand_over(peer: &Arc<PeerCore>, routes: &Arc<Routes>, tells: HandOver) -> Duration {
    let begun = tokio::time::Instant::now();
    let (mut handling, routes, node) =
        (routes.take(tells), Arc::clone(routes), Arc::clone(&peer.node));
    let mut watched = move |context: &mut Context<'_>| {
        let begun = Instant::now();
        let polled = handling.as_mut().poll(context);
        let took = begun.elapsed();
        let is_news = || node.log_of_blocking.lock().line(begun);
        if took > BLOCKS && is_news() {
            tracing::warn!(
                handler = routes.name(),
                ?took,
                "the handler is blocking a runtime worker thread: use `on_tell_blocking` or `TellSink::blocking`"
            );
        }
        polled
    };
    let waits = poll_fn(|context| Poll::Ready(watched(context).is_pending())).await;
    let worked = begun.elapsed();
    if waits {
        let peer = Arc::clone(peer);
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
