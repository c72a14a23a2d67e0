//! Asks the TLS library whether a certificate is signed by a CA, whether a key belongs to it, and whether it
//! covers a host.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, InconsistentKeys, RootCertStore};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Trust {
    Signed,
    /// No CA in the bundle has the issuer's name.
    UnknownIssuer,
    /// A CA in the bundle has the issuer's name, but another key.
    BadSignature,
    /// The TLS library has found another fault first, so it does not say who signed the certificate.
    Unclear,
}

/// Whether `chain` leads to one of `roots` at the time `at`.
pub(super) fn trust(
    chain: &[CertificateDer<'static>],
    roots: RootCertStore,
    at: SystemTime,
) -> Trust {
    let [leaf, intermediates @ ..] = chain else { return Trust::Unclear };
    let (roots, provider) = (Arc::new(roots), provider());
    let since = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let at = UnixTime::since_unix_epoch(since);
    let client =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let Ok(client) = client.build() else { return Trust::Unclear };
    let as_client = judge(client.verify_client_cert(leaf, intermediates, at).map(|_| ()));
    if as_client != Trust::Unclear {
        return as_client;
    }
    // The certificate may be for servers only. The name given here does not matter, because it is checked last.
    let server = WebPkiServerVerifier::builder_with_provider(roots, provider);
    let (Ok(server), Ok(name)) = (server.build(), ServerName::try_from("name.invalid")) else {
        return Trust::Unclear;
    };
    judge(server.verify_server_cert(leaf, intermediates, &name, &[], at).map(|_| ()))
}

fn judge(result: Result<(), Error>) -> Trust {
    use CertificateError as E;
    match result {
        Ok(()) => Trust::Signed,
        Err(Error::InvalidCertificate(error)) => match error {
            E::NotValidForName | E::NotValidForNameContext { .. } => Trust::Signed,
            E::UnknownIssuer => Trust::UnknownIssuer,
            E::BadSignature => Trust::BadSignature,
            _ => Trust::Unclear,
        },
        Err(_) => Trust::Unclear,
    }
}

/// Whether the key belongs to the certificate.
///
/// # Errors
/// What is wrong with the key itself.
pub(super) fn belongs(
    key: &PrivateKeyDer<'static>,
    certificate: &CertificateDer<'static>,
) -> Result<bool, String> {
    let key = provider().key_provider.load_private_key(key.clone_key());
    let key = key.map_err(|error| error.to_string())?;
    match CertifiedKey::new(vec![certificate.clone()], key).keys_match() {
        // `Unknown` means that the key does not show its public half. Only a handshake can tell then, so accept it.
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(true),
        Err(_) => Ok(false),
    }
}

/// Whether the certificate covers a host: a DNS name, or an IP address with or without brackets.
pub(crate) fn covers(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    let (Ok(parsed), Ok(name)) =
        (ParsedCertificate::try_from(certificate), ServerName::try_from(host))
    else {
        return false;
    };
    verify_server_name(&parsed, &name).is_ok()
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(default_provider())
}
