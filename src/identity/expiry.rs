//! Decides when to warn that a certificate expires. The current time is an argument, so that tests can choose
//! it.

use std::time::{Duration, SystemTime};

use crate::identity::Certificate;

const DAILY: Duration = Duration::from_hours(24);

/// Remembers which certificate is in use, and when the last warning about it was given.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    certificate: Option<Certificate>,
    warned_at: Option<SystemTime>,
}

impl Warnings {
    /// Sets the certificate that is in use from now on. If it is the same as before, the time of the last
    /// warning is kept.
    pub(crate) fn watch(&mut self, certificate: Option<Certificate>) {
        if self.certificate != certificate {
            *self = Self { certificate, warned_at: None };
        }
    }

    pub(crate) fn certificate(&self) -> Option<Certificate> {
        self.certificate
    }

    /// Returns when the certificate expires, if a warning is due. The first warning comes at most `lead` before
    /// the expiry, and the next ones follow daily.
    pub(crate) fn due(&mut self, now: SystemTime, lead: Duration) -> Option<SystemTime> {
        let certificate = self.certificate.filter(|one| expires_soon(one, now, lead))?;
        // If the clock was set back to before the last warning, the next one comes at once.
        let within_a_day = |at| now.duration_since(at).is_ok_and(|since| since < DAILY);
        if self.warned_at.is_some_and(within_a_day) {
            return None;
        }
        self.warned_at = Some(now);
        Some(certificate.not_after)
    }
}

/// Whether a certificate expires within `lead`, and is in the last quarter of its life. Tools like cert-manager
/// renew after two thirds of it, so their certificates cause no warnings.
fn expires_soon(certificate: &Certificate, now: SystemTime, lead: Duration) -> bool {
    let Certificate { not_before, not_after, .. } = *certificate;
    let life = not_after.duration_since(not_before).unwrap_or_default();
    match not_after.duration_since(now) {
        Ok(left) => left <= lead.min(life / 4),
        Err(_) => true,
    }
}
