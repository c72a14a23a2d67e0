//! Reads the names in a certificate, and checks that they cover a host.

use std::fmt;
use std::net::IpAddr;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::util::text::escape;

pub(super) const SHORT_WILDCARD: &str =
    "a wildcard needs two labels after it, as in *.nodes.internal";

pub(super) fn is_short_wildcard(name: &str) -> bool {
    name.strip_prefix("*.").is_some_and(|rest| !rest.contains('.'))
}

/// A certificate does not cover the host that its node claims to be.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NameMismatch {
    /// The host, a DNS name or an IP address, as it was given.
    pub host: String,
    /// The names that the certificate covers. Empty if there are none, or the certificate cannot be read.
    pub names: Vec<String>,
}

impl fmt::Display for NameMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, names } = self;
        if names.is_empty() {
            return write!(
                f,
                "the certificate covers no host at all, so not {host:?} either; issue it with \
                 {host:?} as a subject alternative name, or set `naming` for SPIFFE certificates"
            );
        }
        let fits = |name: &&String| is_short_wildcard(name) && host.ends_with(&name[1..]);
        if let Some(name) = names.iter().find(fits) {
            return write!(f, "the certificate's {name} does not cover {host:?}: {SHORT_WILDCARD}");
        }
        if names.iter().any(|name| name == bare_host(host)) {
            return write!(
                f,
                "the certificate has {host:?} as a DNS name, which does not count for an IP address; issue it \
                 again with {host:?} as an IP address among its names"
            );
        }
        write!(
            f,
            "the certificate does not cover {host:?}, only {}; use one of those as the node's \
             host, or issue the certificate again with {host:?} among its names",
            names.join(", ")
        )
    }
}

impl std::error::Error for NameMismatch {}

/// Checks that the first certificate of `chain` covers `host`: a DNS name, or an IP address with or without
/// brackets. Who issued the certificate is checked in the handshake, not here.
pub(crate) fn verify_peer_name(
    chain: &[CertificateDer<'_>],
    host: &str,
) -> Result<(), NameMismatch> {
    let covers = || {
        let certificate = ParsedCertificate::try_from(chain.first()?).ok()?;
        let name = ServerName::try_from(bare_host(host)).ok()?;
        verify_server_name(&certificate, &name).ok()
    };
    covers().ok_or_else(|| NameMismatch {
        host: host.to_owned(),
        names: chain.first().map(covered_names).unwrap_or_default(),
    })
}

/// Returns `host` as it is written in certificates: an IPv6 address without brackets, and without the zone,
/// because a zone has a meaning on one machine only.
pub(crate) fn bare_host(host: &str) -> &str {
    let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    match host.split_once('%') {
        Some((address, _zone)) if address.contains(':') => address,
        _ => host,
    }
}

/// The names that a certificate covers. Empty if it cannot be read.
pub(super) fn covered_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    X509Certificate::from_der(certificate)
        .ok()
        .and_then(|(_, parsed)| names(&parsed).ok())
        .unwrap_or_default()
}

/// The DNS names and IP addresses among a certificate's subject alternative names.
pub(super) fn names(certificate: &X509Certificate<'_>) -> Result<Vec<String>, X509Error> {
    let Some(extension) = certificate.subject_alternative_name()? else {
        return Ok(Vec::new());
    };
    Ok(extension
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(escape(name)),
            GeneralName::IPAddress(bytes) => ip_address(bytes).map(|ip| ip.to_string()),
            _ => None,
        })
        .collect())
}

/// The URIs among the subject alternative names; none if those are malformed.
pub(super) fn uris<'a>(certificate: &'a X509Certificate<'_>) -> impl Iterator<Item = &'a str> {
    let names = certificate.subject_alternative_name().ok().flatten();
    names.into_iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    })
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(v4.into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::dev_certs::DevCa;
    use rustls::pki_types::pem::PemObject;

    #[test]
    fn a_certificate_covers_its_names_and_no_others() {
        let chain = chain(&["node-a.internal", "*.pods.internal", "127.0.0.1", "fe80::1"]);
        for host in [
            "node-a.internal",
            "NODE-A.internal",
            "x.pods.internal",
            "127.0.0.1",
            "fe80::1",
            "[fe80::1]",
            "[fe80::1%eth0]",
        ] {
            assert_eq!(verify_peer_name(&chain, host), Ok(()), "{host}");
        }
        for host in [
            "node-b.internal",
            "pods.internal",
            "x.y.pods.internal",
            "127.0.0.2",
            "[::1]",
            "",
            "two words",
        ] {
            let mismatch = verify_peer_name(&chain, host).unwrap_err();
            assert_eq!(mismatch.host, host);
            assert_eq!(mismatch.names.len(), 4);
        }
    }

    #[test]
    fn a_mismatch_says_what_is_covered() {
        let mismatch = verify_peer_name(&chain(&["a.test", "::1"]), "b.test").unwrap_err();
        let text = mismatch.to_string();
        assert!(text.contains("does not cover \"b.test\", only a.test, ::1"), "{text}");
    }

    #[test]
    fn no_certificate_and_garbage_cover_nothing() {
        for chain in [vec![], vec![CertificateDer::from(vec![1, 2, 3])]] {
            let mismatch = verify_peer_name(&chain, "a.test").unwrap_err();
            assert!(mismatch.names.is_empty());
            assert!(mismatch.to_string().contains("covers no host at all"));
        }
    }

    fn chain(names: &[&str]) -> Vec<CertificateDer<'static>> {
        let issued = DevCa::new("test CA").unwrap().issue(names).unwrap();
        vec![CertificateDer::from_pem_slice(issued.chain.as_bytes()).unwrap()]
    }
}
