//! Checks the certificates of an open connection: when the node's identity changes, and as they expire.

use tokio::time::Instant;
use tracing::debug;

use super::Driver;
use crate::backend::{Backend, BackendLink, DynLink};
use crate::config::OnExpiry;
use crate::connection::association::{Input, LinkId};
use crate::connection::link_tasks::LinkTasks;
use crate::error::AssociationError;
use crate::identity::{CertificateFailure, Side, Warnings, has_expired, iso_utc};
use crate::telemetry::event::{CertificateOf, Event};

#[derive(Default)]
pub(super) struct Certificates {
    warnings: Warnings,
    /// The link whose certificate was checked last, and the number of the node's identity at that time.
    judged: Option<(LinkId, u64)>,
    /// Set while the node's CA bundle does not trust that certificate.
    distrust: Option<Distrust>,
}

struct Distrust {
    failure: CertificateFailure,
    since: Instant,
    /// The number of this node's latest dial before the check. Later dials use the new identity.
    dials: u64,
}

impl<B: Backend> Driver<B> {
    /// Remembers when the certificate of the new active link expires.
    pub(super) fn note_certificate(&mut self, link: &B::Link) {
        let certificate = link.certificate();
        self.certificates.warnings.watch(certificate);
        self.peer.status().certificate_expires = certificate.map(|one| one.not_after);
    }

    /// Replaces a connection that was made with an earlier identity of this node. If the new CA bundle does not
    /// trust the peer's certificate, the peer has `dial_timeout` to show a better one over a new connection.
    pub(super) fn look_after_certificates(&mut self, now: Instant) {
        self.look_after_expiry();
        let Some(active) = &self.active else { return };
        // The policy may have changed between the link's handshake and its activation.
        active.link().reauthorize();
        if active.link().is_current() {
            self.certificates.distrust = None;
            return;
        }
        // Read the identity's number first. If the identity changes during the check, the next tick checks again.
        let judged = (active.id(), self.node.identities.number());
        let fresh = self.certificates.judged.replace(judged) != Some(judged);
        if fresh {
            // So that the first dial that fails is reported.
            self.peer.status().last_error = None;
            let failure = active.link().is_trusted().err();
            let dials = self.association.attempt();
            self.certificates.distrust =
                failure.map(|failure| Distrust { failure, since: now, dials });
            if let Some(Distrust { failure, .. }) = &self.certificates.distrust {
                debug!(%failure, "the CA bundle no longer trusts the peer's certificate");
            }
        }
        let limit = self.node.config.dial_timeout;
        match &self.certificates.distrust {
            Some(distrust) if now.duration_since(distrust.since) >= limit => self.end_distrusted(),
            _ if self.peer.address.is_visitor() => {}
            _ => self.feed(Input::Renew { fresh }),
        }
    }

    /// A dial has failed. If this node refused the peer's certificate again, ends the distrusted connection now
    /// and not after `dial_timeout`.
    pub(super) fn dial_told(&mut self, link: LinkId, error: &AssociationError) {
        let Some(distrust) = &self.certificates.distrust else { return };
        let refused = matches!(error, AssociationError::Certificate(f) if f.by == Side::Us);
        if refused && matches!(link, LinkId::Dialled(n) if n > distrust.dials) {
            self.end_distrusted();
        }
    }

    fn end_distrusted(&mut self) {
        let Some(Distrust { failure, .. }) = self.certificates.distrust.take() else { return };
        let judged = self.certificates.judged.map(|(link, _)| link);
        // A new link may be active by now. It gets a check of its own.
        let (Some(active), Some(judged)) = (&self.active, judged) else { return };
        if active.id() == judged {
            self.feed(Input::Lost { link: judged, reason: failure.into() });
        }
    }

    /// Warns before the peer's certificate expires. Afterwards ends the connection, if `on_expiry` says so.
    fn look_after_expiry(&mut self) {
        let Some(link) = self.active.as_ref().map(LinkTasks::id) else { return };
        let (now, config) = (self.node.config.wall_clock.now(), &self.node.config);
        if let Some(at) = self.certificates.warnings.due(now, config.expiry_warning) {
            let (until, expired) = (iso_utc(at), at <= now);
            say!(self.log, warn, %until, expired, "the peer's certificate is expiring: renew it");
            let whose = CertificateOf::Peer(self.peer.address.clone());
            self.node.emit(Event::CertificateExpiring { whose, at });
        }
        let certificate = self.certificates.warnings.certificate();
        let over = certificate.filter(|certificate| certificate.not_after < now);
        if let (OnExpiry::End, Some(over)) = (self.node.config.on_expiry, over) {
            self.feed(Input::Lost { link, reason: has_expired(over.not_after).into() });
        }
    }
}
