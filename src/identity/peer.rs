//! Which peers a node admits.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::allow_list::AllowList;
use super::peer_identity::{Naming, PeerIdentity};
use super::spiffe::trust_domain;

type Hook = Arc<dyn Fn(&PeerIdentity) -> bool + Send + Sync>;

/// Which holders of a trusted certificate may connect.
#[derive(Clone, Default)]
pub(crate) struct Policy {
    pub(crate) naming: Naming,
    pub(crate) allow: Option<AllowList>,
    pub(crate) hook: Option<Hook>,
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Policy");
        fields.field("naming", &self.naming).field("allow", &self.allow).finish_non_exhaustive()
    }
}

impl Policy {
    /// Checks that a certificate suits the naming, unless that is by host. Returns what it is instead.
    pub(crate) fn check_naming(&self, identity: &PeerIdentity) -> Result<(), String> {
        match &self.naming {
            Naming::Shared(name) if !identity.covers(name) => {
                Err(format!("it names {identity}, not the shared name {name}"))
            }
            Naming::Spiffe if identity.spiffe_id().is_none() => Err(format!(
                "it names {identity}, and is not an X.509-SVID, which needs exactly one URI, a \
                 SPIFFE ID with a path, and a key that cannot sign certificates"
            )),
            _ => Ok(()),
        }
    }

    /// A warning for each entry of the allow-list that can match no peer. `own`: the node's identity, once that is known.
    pub(crate) fn warnings(&self, own: Option<&PeerIdentity>) -> Vec<String> {
        self.allow.iter().flat_map(|list| list.warnings(&self.naming, own)).collect()
    }

    /// Returns the reason if a node with the identity `own` refuses `peer`.
    pub(crate) fn admit(&self, own: &PeerIdentity, peer: &PeerIdentity) -> Result<(), String> {
        self.check_naming(peer)?;
        let spiffe = self.naming == Naming::Spiffe;
        let ids = [own, peer].map(PeerIdentity::spiffe_id);
        let domains = ids.map(|id| id.and_then(trust_domain));
        let approves = |hook: &Hook| catch_unwind(AssertUnwindSafe(|| hook(peer))).unwrap_or(false);
        let reason = if spiffe && domains[0] != domains[1] {
            "is in another trust domain"
        } else if spiffe && self.allow.is_none() && self.hook.is_none() && ids[0] != ids[1] {
            "is another workload, and there is no `allow` list"
        } else if !self.allow.as_ref().is_none_or(|list| list.admits(peer)) {
            "is not on the `allow` list"
        } else if !self.hook.as_ref().is_none_or(approves) {
            "was refused by the `authorize` hook"
        } else {
            return Ok(());
        };
        Err(format!("{peer} {reason}"))
    }
}
