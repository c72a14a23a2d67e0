//! Reports whether the peer is reachable, and replaces a silent connection by one over another flow.

use tokio::time::Instant;

use super::{Driver, detector};
use crate::error::AssociationError;
use crate::event::Event;
use crate::link::{Backend, Echo, Link};
use crate::peer::association::{Input, LinkId};

#[derive(Default)]
pub(super) struct Reachability {
    /// Of the active link.
    pub(super) detector: detector::Detector,
    /// When the detector has to look, if that is before the next tick.
    pub(super) check_at: Option<Instant>,
    /// Whether `PeerUnreachable` was emitted, and no `PeerReachable` since.
    reported: bool,
    /// The dial that is to replace a silent link.
    pub(super) detour: Option<LinkId>,
}

impl<B: Backend> Driver<B> {
    /// Asks the failure detector about the active link, and returns the link's counts.
    pub(super) fn watch_path(&mut self) -> Option<Echo> {
        self.reachability.check_at = None;
        let (now, echo) = (Instant::now(), self.session.as_ref()?.link().echo());
        let silence = self.reachability.detector.note(now.into_std(), echo);
        let busy = self.reachability.detector.is_busy();
        self.reachability.check_at = busy.then(|| now + detector::INTERVAL);
        let fresh = silence.is_some() && !self.is_silent();
        if silence.is_none() && self.is_silent() {
            self.set_reachable();
            self.cancel_detour();
        } else if let Some(silence) = silence {
            if fresh {
                self.set_unreachable(AssociationError::Silent(silence));
            }
            self.feed(Input::Renew { fresh });
        }
        Some(echo)
    }

    /// Whether there is an active link over which the peer acknowledges nothing.
    pub(super) fn is_silent(&self) -> bool {
        let silent = matches!(self.peer.status().unreachable, Some(AssociationError::Silent(_)));
        silent && self.session.is_some()
    }

    /// The silent link has recovered or ended, so there is nothing to replace.
    pub(super) fn cancel_detour(&mut self) {
        if let Some(link) = self.reachability.detour
            && let Some(dial) = self.dials.remove(&link)
        {
            dial.abort();
            self.feed(Input::DialFailed { link, error: AssociationError::Superseded });
        }
    }

    pub(super) fn set_reachable(&mut self) {
        self.peer.status().unreachable = None;
        if std::mem::take(&mut self.reachability.reported) {
            say!(self.log, info, "peer reachable again");
            self.node.emit(Event::PeerReachable { peer: self.peer.address.clone() });
        }
    }

    /// A connection has ended or is silent, or a dial has failed.
    pub(super) fn set_unreachable(&mut self, reason: AssociationError) {
        use AssociationError as E;
        let is_silence = matches!(
            reason,
            E::Silent(_) | E::TimedOut | E::Unheard | E::NoAnswer(_) | E::Resolve { .. }
        );
        let mut status = self.peer.status();
        // The goodbye explains the silence.
        if is_silence && status.unreachable == Some(E::Goodbye) {
            return;
        }
        status.unreachable = Some(reason.clone());
        drop(status);
        self.peer.changed.notify_waiters();
        if reason != E::Goodbye && !std::mem::replace(&mut self.reachability.reported, true) {
            if self.session.is_some() {
                // Otherwise `PeerDown` or `DialFailed` has its line.
                say!(self.log, info, %reason, "peer unreachable");
            }
            self.node.emit(Event::PeerUnreachable { peer: self.peer.address.clone(), reason });
        }
    }
}

/// Waits until a connection with these counts is silent, and returns for how long it has been.
pub(in crate::peer) async fn silence(echo: impl Fn() -> Echo) -> std::time::Duration {
    let mut detector = detector::Detector::default();
    loop {
        if let Some(silence) = detector.note(Instant::now().into_std(), echo()) {
            return silence;
        }
        tokio::time::sleep(detector::INTERVAL).await;
    }
}
