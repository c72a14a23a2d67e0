//! The tasks of one active link: a writer for each lane that has something to send, a reader for each lane that
//! the peer opens, and a writer and a reader for the control lane. Each call from the peer has a task too.

mod bidi;
mod read;
pub(crate) mod spans;
mod write;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{SetOnce, mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{Instrument, Span, debug};

use super::association::LinkId;
use super::health::{Health, INTERVAL, Verdict};
use super::hello::Candidate;
use super::input::DriverInput;
use crate::backend::{BackendLink, Probe};
use crate::config::OnExpiry;
use crate::connection::caught;
use crate::error::AssociationError;
use crate::identity::has_expired;
use crate::messaging::handlers::Handlers;
use crate::messaging::{gossip, tell};
use crate::peer::PeerCore;
use crate::peer::limits::Limits;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::outbound::Attached;
use crate::wire::control::{Control, Extensions, GoodbyeReason, Greeting};
use crate::wire::lane::Lane;

/// If a node has had nothing to acknowledge for so long, it repeats its last acknowledgements. So the peer knows that the
/// node is alive, even if its sink blocks.
const SIGN_OF_LIFE: Duration = Duration::from_secs(5);

/// How often the certificate behind a replaced connection is checked.
const TRUST_CHECKED: Duration = Duration::from_millis(250);

/// This node closes a link when tells have waited for so long and the peer sent no acknowledgement, not even a
/// repeated one.
pub(crate) const UNRESPONSIVE: Duration = Duration::from_secs(30);

/// How long calls that crossed a goodbye get for their refusal, apart from round trips.
const LAST_CALLS: Duration = Duration::from_millis(500);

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
            extensions: Extensions::of(&hello, link.has_flow_stream()),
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
        peer.reset_sent_context(negotiated.extensions);
        peer.send_context_for_pending_tells();
        let (handlers, (heard_out, signs, seen_context)) =
            (Arc::clone(handlers), Default::default());
        let shared =
            Arc::new(Shared { negotiated, handlers, id, heard_out, signs, seen_context, inputs });
        let (goodbye, said) = oneshot::channel();
        let mut tasks = JoinSet::new();
        let lane = spans::send(&shared.span, Lane::Control);
        let control = tokio::spawn(work(&shared, lane, move |shared| async move {
            write::write_control(&shared, opening, said).await
        }));
        let lane = spans::receive(&shared.span, Some(Lane::Control));
        tasks.spawn(work(&shared, lane, |shared| async move {
            let ended = read::read_control(&shared, reader).await;
            let _ = shared.heard_out.set(());
            ended
        }));
        tasks.spawn(work(&shared, shared.span.clone(), |shared| async move {
            read::accept_streams(shared).await
        }));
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
        self.gossip = Some(tokio::spawn(work(&self.shared, span, move |shared| async move {
            gossip::send::write(&shared, epoch).await
        })));
    }

    /// Sends the last acknowledgements and a goodbye, waits until the peer has them, and closes the link. If tells
    /// are pending, also waits for the peer's last acknowledgements. All this takes at most `limit`.
    pub(crate) async fn say_goodbye(mut self, close: AssociationError, limit: Duration) {
        tokio::select! {
            biased;
            _ = self.path_lost() => {}
            () = self.send_last(&close, limit) => {}
        }
        self.shared.link.close(&close);
    }

    /// Watches the path while the driver does not, and returns why the connection is lost.
    pub(crate) fn path_lost(&self) -> impl Future<Output = AssociationError> + use<L> {
        let (shared, health) = (Arc::clone(&self.shared), self.health.clone());
        async move { shared.path_lost(health).await }
    }

    async fn send_last(&mut self, close: &AssociationError, limit: Duration) {
        // The readers keep running, although what they read is not handled any more. If they ended now, the peer
        // would see its streams refused before it has our last acknowledgements, and take that for an error.
        let end = Instant::now() + limit;
        if let Some(gossip) = &mut self.gossip {
            // On a shutdown, wait until the last gossip is sent, because it often says that this node leaves. Wait for
            // half the time at most, because a peer that reads no gossip still needs our acknowledgements.
            if *close == AssociationError::ShuttingDown {
                let _ = timeout(limit / 2, gossip).await;
            } else {
                gossip.abort();
            }
        }
        let idle = *close == AssociationError::Idle;
        let reason = if idle { GoodbyeReason::Idle } else { GoodbyeReason::ShutDown };
        // A node that leaves refuses calls until the peer says goodbye too, and the peer does that when its calls have ended. So no
        // call is left to wonder whether it was handled.
        let last_calls = LAST_CALLS + 2 * self.shared.link.stats().rtt;
        let exchange = async {
            if *close == AssociationError::Goodbye {
                let _ = timeout(last_calls, self.callers.closed()).await;
            }
            self.exchange_goodbyes(reason).await;
            if *close == AssociationError::ShuttingDown {
                let _ = timeout(last_calls, self.shared.heard_out.wait()).await;
            }
        };
        let _ = timeout_at(end, exchange).await;
    }

    /// Ends a connection that another one has replaced, as soon as no call and no byte stream uses it any more. Ends it
    /// at once when `end` is sent, with that reason, or when the peer's certificate is not good any more, or
    /// when its path is lost.
    ///
    /// `dialled`: whether this node has dialled the new connection. Then the peer uses that already, and this node says
    /// goodbye first. Otherwise the peer does, because it might take our goodbye for the end of the association.
    pub(crate) fn retire(
        mut self,
        dialled: bool,
        end: oneshot::Receiver<AssociationError>,
    ) -> impl Future<Output = ()> + Send {
        let _ = self.shared.replaced.set(());
        let replaced_at = Instant::now();
        async move {
            let shared = Arc::clone(&self.shared);
            let path_lost = self.path_lost();
            let over = async {
                // If both nodes dialled, each may wait for the other.
                let limit = shared.peer.node.config.dial_timeout;
                let ready = dialled || timeout(limit, shared.heard_out.wait()).await.is_ok();
                shared.users.closed().await;
                // The peer's goodbye comes when its side is over too. If this node closed the link before, the reason with
                // which it has given up a byte stream would not arrive.
                let ready = ready || timeout(limit, shared.heard_out.wait()).await.is_ok();
                if ready {
                    let _ = timeout(limit, self.exchange_goodbyes(GoodbyeReason::Idle)).await;
                    // The peer may have made a call before it knew of the new connection.
                    shared.users.closed().await;
                }
            };
            let reason = tokio::select! {
                biased;
                () = over => AssociationError::Superseded,
                reason = shared.distrusted() => {
                    // The peer may not know yet that it has another connection. It must not take this for its end.
                    let is_known = dialled || replaced_at.elapsed() > shared.peer.node.config.dial_timeout;
                    if is_known { reason } else { AssociationError::Superseded }
                }
                reason = path_lost => reason,
                // After an error too: then the driver has ended.
                reason = end => reason.unwrap_or(AssociationError::ShuttingDown),
                reason = shared.link.closed() => reason,
            };
            shared.link.close(&reason);
        }
    }

    async fn exchange_goodbyes(&mut self, reason: GoodbyeReason) {
        let (ours, _) = oneshot::channel();
        let goodbye = std::mem::replace(&mut self.goodbye, ours);
        if goodbye.send(reason).is_ok() {
            let _ = (&mut self.control).await;
        }
        let idle = reason == GoodbyeReason::Idle;
        if idle || !self.shared.peer.is_settled() {
            self.shared.heard_out.wait().await;
        }
        // One side may have made a call before it knew that the connection ends.
        if idle {
            self.shared.users.closed().await;
        }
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

    /// Waits until the peer's certificate is not good any more, and says why.
    async fn distrusted(&self) -> AssociationError {
        let config = &self.peer.node.config;
        let until = self.link.certificate().map(|one| one.not_after);
        // The number of this node's identity when the peer's certificate was checked last.
        let mut checked = None;
        loop {
            self.link.reauthorize();
            let number = Some(self.peer.node.identities.number());
            if checked != number {
                checked = number;
                if let Err(failure) = self.link.is_trusted() {
                    return failure.into();
                }
            }
            let over = until.filter(|until| *until < config.wall_clock.now());
            if let (OnExpiry::End, Some(over)) = (config.on_expiry, over) {
                return has_expired(over).into();
            }
            sleep(TRUST_CHECKED).await;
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
