//! Who a peer is, by its certificate, and which peers a node admits.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::allow_list::AllowList;
use super::name::{covered_names, uris};
use super::spiffe::trust_domain;
use super::verify_peer_name;
use crate::util::text::escape_truncated;

/// The names in a peer's verified certificate; see [`Peer::identity`](crate::Peer::identity).
#[derive(Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    certificate: CertificateDer<'static>,
    names: Vec<String>,
    uris: Vec<String>,
    is_svid: bool,
}

impl PeerIdentity {
    pub(crate) fn read(certificate: CertificateDer<'static>) -> Self {
        let parsed = X509Certificate::from_der(&certificate).ok().map(|(_, parsed)| parsed);
        let uris: Vec<_> = parsed.iter().flat_map(uris).map(str::to_owned).collect();
        // The X.509-SVID specification, sections 2, 4.3 and 5.2.
        let is_leaf = |parsed: &X509Certificate<'_>| {
            let usage = parsed.key_usage().ok().flatten().map(|usage| *usage.value);
            !parsed.is_ca()
                && usage
                    .is_none_or(|u| u.digital_signature() && !u.key_cert_sign() && !u.crl_sign())
        };
        let is_svid = matches!(&uris[..], [id] if trust_domain(id).is_some())
            && parsed.as_ref().is_some_and(is_leaf);
        Self { names: covered_names(&certificate), uris, is_svid, certificate }
    }

    /// The DNS names and IP addresses among its subject alternative names.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The URIs among its subject alternative names.
    pub fn uris(&self) -> &[String] {
        &self.uris
    }

    /// The SPIFFE ID, if the certificate is a valid X.509-SVID of a workload.
    pub fn spiffe_id(&self) -> Option<&str> {
        self.uris.first().filter(|_| self.is_svid).map(String::as_str)
    }

    /// The certificate as DER, for anything else that a policy needs.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    pub(super) fn covers(&self, host: &str) -> bool {
        verify_peer_name(std::slice::from_ref(&self.certificate), host).is_ok()
    }
}

/// Lists the names and URIs, escaped.
impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape_truncated(&[&self.names[..], &self.uris].concat().join(", "), 300))
    }
}

impl fmt::Debug for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerIdentity({self})")
    }
}

/// Which names the certificates of a cluster's nodes must contain; set with [`naming`](crate::ConfigBuilder::naming).
///
/// Only `Host` binds a node to its address. With the other variants, any admitted node can impersonate any other node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Naming {
    /// Each certificate covers the host that its node advertises.
    #[default]
    Host,
    /// Each certificate covers this name, whatever its node's host, as with Consul's `server.dc1.consul`.
    Shared(String),
    /// Each certificate is an X.509-SVID of this node's trust domain. Peers must also have this node's SPIFFE ID, unless
    /// [`allow`](crate::ConfigBuilder::allow) or [`authorize`](crate::ConfigBuilder::authorize) says who may join.
    Spiffe,
}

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
