//! [`CertificateFailure`]: which side refused the other's certificate, and why.

use std::fmt;
use std::time::SystemTime;

use super::iso_utc;

mod reading;

pub(crate) use reading::classify;
pub(super) use reading::refused_by_us;

/// A handshake failed because one side refused the other's certificate.
///
/// If this node refused the peer's certificate, [`problem`](Self::problem) is exact. If the peer refused this node's
/// certificate, `problem` is derived from what the peer reported. Every peer sends a TLS alert, and a peer that uses this
/// library also sends an explanation. Some problems share an alert, so without the explanation `problem` may be a variant that
/// covers two causes, such as [`CertificateProblem::ExpiredOrNotYetValid`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateFailure {
    /// Which side refused the other's certificate.
    pub by: Side,
    /// What is wrong with the certificate.
    pub problem: CertificateProblem,
    /// More about the problem, if anything is known: the names that the certificate covers, or when it expired.
    /// One line.
    pub detail: Option<String>,
}

impl fmt::Display for CertificateFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.by, &self.problem) {
            (Side::Us, CertificateProblem::Missing) => {
                f.write_str("we refused the peer: it sent no certificate")?;
            }
            (Side::Peer, CertificateProblem::Missing) => {
                f.write_str("the peer refused us: we sent no certificate")?;
            }
            (Side::Us, problem) => write!(f, "we refused the peer's certificate: {problem}")?,
            (Side::Peer, problem) => write!(f, "the peer refused our certificate: {problem}")?,
        }
        match &self.detail {
            Some(detail) => write!(f, " ({detail})"),
            None => Ok(()),
        }
    }
}

impl CertificateFailure {
    /// The same failure for a certificate that was trusted in its handshake.
    pub(crate) fn after_handshake(self) -> Self {
        match self.problem {
            CertificateProblem::WrongSecret => {
                Self { problem: CertificateProblem::SecretWithdrawn, ..self }
            }
            _ => self,
        }
    }
}

impl std::error::Error for CertificateFailure {}

/// One end of a connection, seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// This node.
    Us,
    /// The node at the other end.
    Peer,
}

/// What is wrong with a certificate, according to the side that refused it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateProblem {
    /// The CA that issued it is not in the CA bundle of the side that refused it.
    #[error(
        "unknown issuer: the CA that issued it is not in the CA bundle of the side that refused it"
    )]
    UnknownIssuer,

    /// A signature is wrong. Most often a CA in the bundle has the same name as the one that issued the
    /// certificate, but another key.
    #[error(
        "bad signature: usually the refusing side's bundle has a CA with the issuer's name but a \
         different key"
    )]
    BadSignature,

    /// It has expired.
    #[error("expired")]
    Expired,

    /// It is not valid yet, or a clock is wrong.
    #[error("not yet valid: compare the clocks of the two nodes")]
    NotYetValid,

    /// It has expired, or it is not valid yet. The peer's alert is the same for both.
    #[error("expired or not yet valid: check its dates and the clocks of the two nodes")]
    ExpiredOrNotYetValid,

    /// No certificate was sent.
    #[error("none was sent")]
    Missing,

    /// It does not cover the name that was dialled.
    #[error("it does not cover the name that was dialled")]
    NameMismatch,

    /// It does not cover the name that was dialled, or it cannot be read. The peer's alert is the same for
    /// both.
    #[error("bad certificate: usually it does not cover the name that was dialled")]
    NameMismatchOrMalformed,

    /// It cannot be read, or it has a critical extension that is not understood.
    #[error("it is malformed or has an unknown critical extension")]
    Malformed,

    /// Its extended key usage does not allow the role: servers need serverAuth, clients clientAuth.
    #[error(
        "its extended key usage does not allow this use; a node needs serverAuth and clientAuth"
    )]
    WrongUsage,

    /// It has been revoked.
    #[error("revoked")]
    Revoked,

    /// Something else, in the words of the TLS library.
    #[error("{0}")]
    Other(String),

    /// It is trusted, but [`naming`](crate::ConfigBuilder::naming), [`allow`](crate::ConfigBuilder::allow) or
    /// [`authorize`](crate::ConfigBuilder::authorize) does not admit its holder. Or its CA belongs to another SPIFFE trust domain.
    #[error("its identity is not authorized to join this cluster")]
    NotAllowed,

    /// The side that refused it does not have the [`ClusterSecret`](crate::ClusterSecret) from which it was issued. Or only that side
    /// uses a secret.
    #[error("wrong cluster secret: each node must have the first secret of the other")]
    WrongSecret,

    /// The connection was made with a [`ClusterSecret`](crate::ClusterSecret) that the refusing side has removed since, as in the
    /// last step of a rotation.
    #[error("trust was withdrawn from the cluster secret with which the connection was made")]
    SecretWithdrawn,
}

/// The reason with which this node closes a connection whose certificate has expired.
pub(crate) fn has_expired(not_after: SystemTime) -> CertificateFailure {
    let detail = Some(format!("it was valid until {}", iso_utc(not_after)));
    CertificateFailure { by: Side::Us, problem: CertificateProblem::Expired, detail }
}
