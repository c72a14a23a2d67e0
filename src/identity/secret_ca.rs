//! Recognises the CA of a cluster secret by its name.

/// Begins the name of a secret's CA.
pub(super) const CA_NAME: &str = "cluster-quic secret ";

/// The peer's certificate is not from a secret that this node has.
#[derive(Debug, thiserror::Error)]
#[error("wrong cluster secret")]
pub(super) struct WrongSecret;

/// Whether a certificate is that of a secret's CA, or names one as its issuer. It goes by the name, so it must never grant trust.
pub(super) fn is_from_secret(certificate: &[u8]) -> bool {
    certificate.windows(CA_NAME.len()).any(|window| window == CA_NAME.as_bytes())
}
