//! The tasks of one active link: a writer for each lane that has something to send, a reader for each lane that
//! the peer opens, and a writer and a reader for the control lane. Each call from the peer has a task too.

mod bidi;
mod ending;
mod read;
pub(crate) mod spans;
mod write;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{SetOnce, mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tracing::{Instrument, Span, debug};

use super::association::LinkId;
use super::health::{Health, INTERVAL, Verdict};
use super::hello::Candidate;
use super::input::DriverInput;
use crate::admission::limits::Limits;
use crate::backend::{BackendLink, Probe};
use crate::connection::caught;
use crate::error::AssociationError;
use crate::messaging::handlers::Handlers;
use crate::messaging::{gossip, tell};
use crate::peer::PeerCore;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::outbound::Attached;
use crate::util::standby::cover;
use crate::util::standby::time::sleep;
use crate::wire::control::{Control, GoodbyeReason, Greeting};
use crate::wire::lane::Lane;

/// If a node has had nothing to acknowledge for so long, it repeats its last acknowledgements. So the peer knows that the
/// node is alive, even if its sink blocks.
const SIGN_OF_LIFE: Duration = Duration::from_secs(5);

/// This node closes a link when tells have waited for so long and the peer sent no acknowledgement, not even a
/// repeated one.
pub(crate) const UNRESPONSIVE: Duration = Duration::from_secs(30);

/// The tasks of an active link. Dropping this ends them, and closes the link.
pub(crate) struct LinkTasks<L: BackendLink> {
    shared: Arc<Shared<L>>,
    goodbye: oneshot::Sender<GoodbyeReason>,
    control: JoinHandle<()>,
    gossip: Option<JoinHandle<()>>,
    tasks: JoinSet<()>,
    /// Has a receiver for as long as a call of this node may use the link.
    callers: watch::Sender<()>,
    pub(super) health: Health,
}

/// How the writer of our control lane begins.
enum ControlStart<W> {
    /// We dialled, so the lane is already open and `Hello` is sent.
    Open(W),
    /// The peer dialled. Open the lane and send this answer first.
    Answer(Box<Control>),
}

struct Shared<L: BackendLink> {
    negotiated: NegotiatedLink<L>,
    handlers: Arc<Handlers>,
    id: LinkId,
    /// Set when the peer's control lane has ended, so that no more acknowledgements come.
    heard_out: SetOnce<()>,
    /// How many acknowledgements have come from the peer, including repeated ones.
    signs: AtomicU64,
    /// The version of the peer's latest context.
    seen_context: AtomicU64,
    inputs: mpsc::Sender<Box<DriverInput<L>>>,
}

impl<L: BackendLink> std::ops::Deref for Shared<L> {
    type Target = NegotiatedLink<L>;

    fn deref(&self) -> &NegotiatedLink<L> {
        &self.negotiated
    }
}

impl<L: BackendLink> LinkTasks<L> {
    /// Starts the control lane and the readers. `accept` makes the answer to the peer's `Hello`, if the peer
    /// dialled.
    pub(crate) fn start(
        handlers: &Arc<Handlers>,
        peer: &Arc<PeerCore>,
        id: LinkId,
        candidate: Candidate<L>,
        accept: impl FnOnce() -> Greeting,
        inputs: mpsc::Sender<Box<DriverInput<L>>>,
    ) -> Self {
        let Candidate { link, remote, reader, dialled, hello } = candidate;
        let (opening, resume) = match dialled {
            Some((writer, resume)) => (ControlStart::Open(writer), resume),
            None => {
                let answer = accept();
                let resume = answer.resume.clone();
                (ControlStart::Answer(Box::new(Control::Accepted(answer))), resume)
            }
        };
        let negotiated = NegotiatedLink {
            peer: Arc::clone(peer),
            span: spans::association(hello.instance.incarnation, id, &remote),
            link,
            instance: hello.instance,
            tell_lanes: hello.lanes,
            inbound_epoch: peer.inbound.epoch(),
            resume,
            control_open: SetOnce::new(),
            replaced: SetOnce::new(),
            users: watch::Sender::default(),
            starts: Default::default(),
        };
        peer.reset_sent_context();
        peer.send_context_for_pending_tells();
        let (handlers, (heard_out, signs, seen_context)) =
            (Arc::clone(handlers), Default::default());
        let shared =
            Arc::new(Shared { negotiated, handlers, id, heard_out, signs, seen_context, inputs });
        let (goodbye, said) = oneshot::channel();
        let mut tasks = JoinSet::new();
        let lane = spans::send(&shared.span, Lane::Control);
        let control = tokio::spawn(cover(work(&shared, lane, move |shared| async move {
            write::write_control(&shared, opening, said).await
        })));
        let lane = spans::receive(&shared.span, Some(Lane::Control));
        tasks.spawn(cover(work(&shared, lane, |shared| async move {
            let ended = read::read_control(&shared, reader).await;
            let _ = shared.heard_out.set(());
            ended
        })));
        tasks.spawn(cover(work(&shared, shared.span.clone(), |shared| async move {
            read::accept_streams(shared).await
        })));
        let health = Health::new(peer.node.config.idle_timeout, matches!(id, LinkId::Dialled(_)));
        Self {
            shared,
            goodbye,
            control,
            gossip: None,
            tasks,
            callers: watch::Sender::default(),
            health,
        }
    }

    pub(crate) fn link(&self) -> &L {
        &self.shared.link
    }

    pub(super) fn check_path(&mut self) -> Verdict {
        let awaited = self.shared.peer.limits_in_use().is_some_and(Limits::awaits_peer);
        self.shared.check_path(&mut self.health, awaited)
    }

    /// Records in the association's span why the association has ended.
    pub(crate) fn note_end(&self, reason: &AssociationError) {
        spans::note_end(&self.shared.span, reason);
    }

    /// The link stays open while a call or a byte stream holds this, also when another link has replaced it.
    pub(crate) fn user(&self) -> watch::Receiver<()> {
        self.shared.users.subscribe()
    }

    /// This node does not answer a goodbye while a call holds this.
    pub(crate) fn caller(&self) -> watch::Receiver<()> {
        self.callers.subscribe()
    }

    pub(crate) fn id(&self) -> LinkId {
        self.shared.id
    }

    /// How many signs of life have come from the peer: acknowledgements, including repeated ones.
    pub(crate) fn signs(&self) -> u64 {
        self.shared.signs.load(Ordering::Relaxed)
    }

    /// Starts the writer of tell lane `n`.
    pub(crate) fn write_tells(&mut self, n: u8, attached: Attached) {
        self.reap();
        let span = spans::send(&self.shared.span, Lane::Tell(n));
        self.tasks.spawn(work(&self.shared, span, move |shared| async move {
            tell::send::write(&shared, n, attached).await
        }));
    }

    /// Starts the gossip lane's writer.
    pub(crate) fn write_gossip(&mut self, epoch: u64) {
        let span = spans::send(&self.shared.span, Lane::Gossip);
        self.gossip =
            Some(tokio::spawn(cover(work(&self.shared, span, move |shared| async move {
                gossip::send::write(&shared, epoch).await
            }))));
    }

    /// Watches the path while the driver does not, and returns why the connection is lost.
    pub(crate) fn path_lost(&self) -> impl Future<Output = AssociationError> + use<L> {
        let (shared, health) = (Arc::clone(&self.shared), self.health.clone());
        async move { shared.path_lost(health).await }
    }

    /// Frees the memory of tasks that have ended.
    fn reap(&mut self) {
        while self.tasks.try_join_next().is_some() {}
    }
}

impl<L: BackendLink> Drop for LinkTasks<L> {
    fn drop(&mut self) {
        self.control.abort();
        if let Some(gossip) = &self.gossip {
            gossip.abort();
        }
        // Most often it is closed already, with a better reason.
        self.shared.link.close(&AssociationError::Superseded);
    }
}

impl<L: BackendLink> Shared<L> {
    fn check_path(&self, health: &mut Health, awaited: bool) -> Verdict {
        if let Some(probe) = health.check(Instant::now().into_std(), self.link.echo(), awaited) {
            self.link.probe(probe);
        }
        health.verdict()
    }

    async fn path_lost(&self, mut health: Health) -> AssociationError {
        loop {
            sleep(INTERVAL).await;
            // As if awaited, because the dialler must migrate before the acceptor finds the connection outlived.
            match self.check_path(&mut health, true) {
                Verdict::Healthy => {}
                Verdict::SmallMtu => return AssociationError::SmallMtu,
                Verdict::Silent(silence) if health.is_outlived() => {
                    return AssociationError::Silent(silence);
                }
                Verdict::Silent(_) => {
                    let Some(active) = self.peer.status().link.clone() else { continue };
                    active.backend().probe(Probe::Ping);
                    health.compare(active.backend().echo(), false);
                }
                Verdict::Dead(reason) => return reason,
            }
        }
    }

    /// Tells the driver if a task has failed. Most often the link has ended, which the driver also hears from its
    /// watcher. Only the task knows if the peer broke the protocol.
    async fn ended(&self, result: Result<(), AssociationError>) {
        if let Err(reason) = result {
            if matches!(reason, AssociationError::Protocol(_)) {
                debug!(error = %reason, "error.type" = reason.kind(), "protocol violation on a lane");
            }
            let _ = self.inputs.send(Box::new(DriverInput::Ended { link: self.id, reason })).await;
        }
    }
}

/// Wraps a task of the link. If it fails or panics, the driver is told.
fn work<L: BackendLink, T, F>(
    shared: &Arc<Shared<L>>,
    span: Span,
    task: T,
) -> impl Future<Output = ()> + Send + use<L, T, F>
where
    T: FnOnce(Arc<Shared<L>>) -> F + Send,
    F: Future<Output = Result<(), AssociationError>> + Send,
{
    let shared = Arc::clone(shared);
    async move { shared.ended(caught(|| task(Arc::clone(&shared))).await).await }.instrument(span)
}
