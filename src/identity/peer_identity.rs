//! Who a peer is, by its certificate.

use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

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
