//! Certificates that are the same in every run.
//!
//! They use Ed25519, because ECDSA signatures vary in length, and so would the packets of a handshake. Their keys are no secret: each
//! is the hash of a name. Only nodes on a simulated socket hold or trust them.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};

use crate::identity::{Identity, IdentityError};

/// What precedes an Ed25519 key in PKCS #8 (RFC 8410, section 10.3).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    pub(super) fn new() -> Result<Self, IdentityError> {
        let (mut params, key) = subject("simulation CA", Vec::new()).map_err(failed)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let pem = params.self_signed(&key).map_err(failed)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// A host keeps its key when it restarts, so its peers accept its stateless resets.
    pub(super) fn identity(&self, host: &str, ip: IpAddr) -> Result<Identity, IdentityError> {
        let mut names = vec![host.to_owned(), ip.to_string()];
        names.dedup();
        let (params, key) = subject(host, names).map_err(failed)?;
        let chain = params.signed_by(&key, &self.issuer).map_err(failed)?.pem();
        Identity::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes(), self.pem.as_bytes())
    }
}

/// rcgen's default validity is 1975 to 4096, so the wall clock does not matter.
fn subject(name: &str, hosts: Vec<String>) -> Result<(CertificateParams, KeyPair), rcgen::Error> {
    let pkcs8 = [PKCS8_PREFIX, digest(&SHA256, name.as_bytes()).as_ref()].concat();
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8.into(), &PKCS_ED25519)?;
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok((params, key))
}

fn failed(error: rcgen::Error) -> IdentityError {
    IdentityError::Configuration { detail: error.to_string() }
}
