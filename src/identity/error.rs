//! The errors of loading an identity.

use std::io;
use std::time::SystemTime;

use super::iso_utc;

/// Why an [`Identity`](super::Identity) could not be loaded.
///
/// `place` says where the fault is, ready to print: "certificate chain certs/node-a.pem", or "the certificate
/// chain given in memory". `position` is the number of the certificate within it, counted from 1.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The file is missing or cannot be read.
    #[error("{place}: cannot be read: {error}")]
    #[non_exhaustive]
    Read {
        /// The file.
        place: String,
        /// Why.
        error: io::Error,
    },

    /// There is no PEM block of the right kind.
    #[error("{place}: {}, expected {expected}{}", contents(.found), der_hint(.looks_like_der))]
    #[non_exhaustive]
    NoPem {
        /// The file, or what was given in memory.
        place: String,
        /// The kind of block that should be there, such as `CERTIFICATE`.
        expected: &'static str,
        /// The kinds of block that are there instead, each once.
        found: Vec<String>,
        /// Whether the bytes look like DER, the binary form that PEM wraps.
        looks_like_der: bool,
    },

    /// A PEM block is truncated or is not base64.
    #[error("{place}: invalid PEM: {detail}")]
    #[non_exhaustive]
    MalformedPem {
        /// The file, or what was given in memory.
        place: String,
        /// What the parser said.
        detail: String,
    },

    /// A `CERTIFICATE` block does not hold a certificate that can be used.
    #[error("{place}: certificate {position} is malformed: {detail}")]
    #[non_exhaustive]
    MalformedCertificate {
        /// The file, or what was given in memory.
        place: String,
        /// Which certificate, from 1.
        position: usize,
        /// What the parser said.
        detail: String,
    },

    /// The private key is protected by a passphrase.
    #[error(
        "{place}: contains an ENCRYPTED PRIVATE KEY: decrypt it first, for example with `openssl \
         pkey -in FILE -out DECRYPTED`, and keep the result readable by the node alone"
    )]
    #[non_exhaustive]
    EncryptedKey {
        /// The file, or what was given in memory.
        place: String,
    },

    /// There is more than one private key, so it is not clear which one is meant.
    #[error("{place}: contains {count} private keys, expected exactly one")]
    #[non_exhaustive]
    SeveralKeys {
        /// The file, or what was given in memory.
        place: String,
        /// How many.
        count: usize,
    },

    /// The private key is malformed or of an unsupported kind.
    #[error("{place}: the private key cannot be used: {detail}")]
    #[non_exhaustive]
    UnusableKey {
        /// The file, or what was given in memory.
        place: String,
        /// What the crypto provider said.
        detail: String,
    },

    /// The private key belongs to another certificate.
    #[error(
        "{key}: the private key does not belong to the first certificate of {certificate}{}",
        order_hint(.belongs_to)
    )]
    #[non_exhaustive]
    KeyMismatch {
        /// Where the certificate came from.
        certificate: String,
        /// Where the key came from.
        key: String,
        /// The position of the certificate it does belong to, if that is further down the chain.
        belongs_to: Option<usize>,
    },

    /// The node's certificate has expired.
    #[error(
        "{place}: the certificate expired on {}; it is now {}. Issue a new one",
        iso_utc(*.not_after), iso_utc(*.now)
    )]
    #[non_exhaustive]
    Expired {
        /// The file, or what was given in memory.
        place: String,
        /// When it expired.
        not_after: SystemTime,
        /// The time of the check.
        now: SystemTime,
    },

    /// The node's certificate is not valid yet.
    #[error(
        "{place}: the certificate is valid only from {}; it is now {}. Check this machine's clock",
        iso_utc(*.not_before), iso_utc(*.now)
    )]
    #[non_exhaustive]
    NotYetValid {
        /// The file, or what was given in memory.
        place: String,
        /// When it becomes valid.
        not_before: SystemTime,
        /// The time of the check.
        now: SystemTime,
    },

    /// The node's certificate covers no host.
    #[error(
        "{place}: the certificate has no DNS name and no IP address among its subject alternative \
         names, so no peer can dial this node. Issue it with the host that the node advertises \
         (the common name does not count)"
    )]
    #[non_exhaustive]
    NoNames {
        /// The file, or what was given in memory.
        place: String,
    },

    /// The extended key usage of the node's certificate does not allow everything that a node does.
    #[error(
        "{place}: the certificate's extended key usage does not allow {missing}. A node is both \
         client and server: issue it with both serverAuth and clientAuth"
    )]
    #[non_exhaustive]
    MissingUsage {
        /// The file, or what was given in memory.
        place: String,
        /// What is missing, such as `clientAuth`.
        missing: String,
    },

    /// The node's certificate is a CA certificate, which no peer accepts from a node.
    #[error(
        "{place}: the first certificate ({subject}) is a CA certificate. {}",
        ca_hint(*.self_signed)
    )]
    #[non_exhaustive]
    LeafIsCa {
        /// The file, or what was given in memory.
        place: String,
        /// The subject of the certificate.
        subject: String,
        /// Whether the certificate is self-signed.
        self_signed: bool,
    },

    /// A certificate of the CA bundle cannot issue other certificates.
    #[error(
        "{place}: certificate {position} ({subject}) is not a usable CA: {detail}. The bundle \
         takes the certificates of CAs, not of nodes"
    )]
    #[non_exhaustive]
    NotACa {
        /// The file, or what was given in memory.
        place: String,
        /// Which certificate, from 1.
        position: usize,
        /// The subject of the certificate.
        subject: String,
        /// Why it is not a usable CA.
        detail: String,
    },

    /// Each part is valid, but the TLS library does not accept them together.
    #[error("TLS cannot be set up with this identity: {detail}")]
    #[non_exhaustive]
    Configuration {
        /// What the TLS library said.
        detail: String,
    },

    /// Peers with the same CA bundle would refuse the certificate: it is revoked, or has an algorithm, an extension or a name
    /// that they do not accept. Or a CRL of the bundle is damaged or cannot be applied.
    #[error("{place}: {reason}")]
    #[non_exhaustive]
    Refused {
        /// The file, or what was given in memory.
        place: String,
        /// The cause and its remedy.
        reason: String,
    },

    /// A renewal was refused, because a part of the new bundle cannot be read, and a CA or a CRL of the old bundle is missing.
    #[error("{warning}. That part may contain a CA or CRL that is in use")]
    #[non_exhaustive]
    Incomplete {
        /// The first of the new identity's [warnings](super::Identity::warnings).
        warning: String,
    },

    /// The [watched](crate::ClusterTransport::watch_identity) files have changed and are in use, but a part of them is ignored.
    #[error("{warning}")]
    #[non_exhaustive]
    Ineffective {
        /// The first of the new identity's [warnings](super::Identity::warnings).
        warning: String,
    },

    /// The text is no [`ClusterSecret`](super::ClusterSecret). The error does not quote it.
    #[error(
        "{place}: {problem}. Copy the cluster's secret again, or make one with `cluster-quic secret`"
    )]
    #[non_exhaustive]
    Secret {
        /// The file, or what was given in memory.
        place: String,
        /// What is wrong with it.
        problem: &'static str,
    },
}

impl IdentityError {
    pub(crate) fn read(place: String, error: io::Error) -> Self {
        Self::Read { place, error }
    }
}

fn contents(found: &[String]) -> String {
    if found.is_empty() {
        "contains no PEM block".to_owned()
    } else {
        format!("contains {}", found.join(", "))
    }
}

fn der_hint(looks_like_der: &bool) -> &'static str {
    if *looks_like_der {
        ". It looks like DER, the binary form: convert it to PEM, for example with \
         `openssl x509 -inform der` or `openssl pkey -inform der`"
    } else {
        ""
    }
}

fn ca_hint(self_signed: bool) -> &'static str {
    if self_signed {
        "It is self-signed: make a CA, for example with `cluster-quic certs init`, and let that issue the node's own certificate, which comes first"
    } else {
        "If it is the node's own, issue it with CA:FALSE. Otherwise put the node's own first"
    }
}

fn order_hint(belongs_to: &Option<usize>) -> String {
    match belongs_to {
        Some(position) => format!(
            ", but to certificate {position} of it: put the node's own certificate first, then \
             the intermediates"
        ),
        None => String::new(),
    }
}
