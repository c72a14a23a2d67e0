//! Puts a new identity to use, or as much of its files as is safe.

use std::time::SystemTime;

use crate::error::BindError;
use crate::identity::files::{Contents, IdentityFiles};
use crate::identity::{Identity, IdentityError, iso_utc};
use crate::node_state::NodeState;
use crate::telemetry::event::Event;

/// What to do with an identity that equals the one in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unchanged {
    Renew,
    ReportWarnings,
    /// Only if they differ from those of the one in use.
    ReportNewWarnings,
    Ignore,
}

impl NodeState {
    /// Uses `identity` for new connections from now on. Returns the first warning that it has reported. An error changes nothing.
    fn renew(
        &self,
        identity: &Identity,
        unchanged: Unchanged,
    ) -> Result<Option<String>, BindError> {
        let old = self.identities.present();
        let old = old.as_ref().unwrap_or(identity);
        let new = identity.replacing(old)?;
        let has_certificates = self.identities.0.is_some();
        if unchanged == Unchanged::Renew || !has_certificates || !new.is_same(old) {
            self.identities.renew(&new)?;
            let (fingerprint, expires) = (new.fingerprint(), new.not_after());
            tracing::info!(certificate = %fingerprint, until = %iso_utc(expires), "identity replaced");
            self.emit(Event::IdentityRenewed { fingerprint, expires });
        } else if unchanged == Unchanged::Ignore
            || (unchanged == Unchanged::ReportNewWarnings && new.warnings() == old.warnings())
        {
            return Ok(None);
        }
        let missing = new.missing_crls(old);
        // Loading logs the warnings of an identity, but not those of a salvaged bundle.
        let unlogged = if unchanged == Unchanged::Ignore { new.warnings() } else { &[] };
        unlogged.iter().chain(&missing).for_each(|warning| tracing::warn!("{warning}"));
        for warning in new.warnings().iter().chain(&missing) {
            self.emit(Event::IdentityWarning { warning: warning.clone() });
        }
        Ok(new.warnings().first().cloned())
    }
}

/// An identity's files, parsed.
pub(super) enum Reload {
    Whole(Identity),
    /// With the identity in use, changed by what is usable in the CA bundle.
    Failed(IdentityError, Option<Identity>),
}

impl Reload {
    pub(super) fn parse(
        files: &IdentityFiles,
        contents: Contents,
        present: Option<Identity>,
        now: SystemTime,
    ) -> Self {
        let (error, chain, bundle) = match files.blocks(contents) {
            [Ok(mut chain), Ok(mut key), Ok(mut bundle)] => {
                match Identity::load([&mut chain, &mut key, &mut bundle], now) {
                    Ok(identity) => return Self::Whole(identity),
                    Err(error) => (error, Some(chain), Some(bundle)),
                }
            }
            [Err(error), _, bundle] => (error, None, bundle.ok()),
            [Ok(chain), Err(error), bundle] => (error, Some(chain), bundle.ok()),
            [Ok(_), Ok(_), Err(error)] => (error, None, None),
        };
        let salvaged = present.zip(bundle).map(|(old, new)| old.salvage(chain.as_ref(), &new, now));
        Self::Failed(error, salvaged)
    }

    /// Returns the first warning that was reported. After an error the readable CRLs still apply.
    pub(super) fn apply(
        self,
        node: &NodeState,
        unchanged: Unchanged,
    ) -> Result<Option<String>, BindError> {
        let renew = |identity: &Identity, unchanged| {
            node.renew(identity, unchanged).inspect_err(|_| {
                if let Some(present) = node.identities.present() {
                    let _ = node.renew(&present.with_crls_of(identity), Unchanged::Ignore);
                }
            })
        };
        match self {
            Self::Whole(identity) => renew(&identity, unchanged),
            Self::Failed(error, salvaged) => {
                let _ = salvaged.map(|identity| renew(&identity, Unchanged::Ignore));
                Err(error.into())
            }
        }
    }
}
