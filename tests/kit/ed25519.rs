//! Makes certificates for simulated nodes. They use Ed25519, because ECDSA signatures vary in length, and packets
//! would differ from one run to the next.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_quic::Identity;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    PKCS_ED25519, SerialNumber,
};
use time::{Duration, OffsetDateTime};

use crate::HOST;
use crate::pki::Leaf;

/// A certificate authority.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

/// The contents of a certificate. The default is a valid one.
#[derive(Debug, Clone)]
pub struct Claims {
    pub name: &'static str,
    /// The first and last day on which it is valid, in days from now.
    pub valid: (i64, i64),
    pub usages: Vec<ExtendedKeyUsagePurpose>,
}

impl Default for Claims {
    fn default() -> Self {
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Self { name: HOST, valid: (-1, 30), usages }
    }
}

impl Ca {
    pub fn new() -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::default();
        // Give each CA another name. If they had the same name, a certificate of the wrong CA would be reported as
        // a bad signature, and not as an unknown issuer.
        static COUNT: AtomicU64 = AtomicU64::new(1_000);
        let name = format!("ca {}", COUNT.fetch_add(1, Ordering::Relaxed));
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(SerialNumber::from(vec![1; 8]));
        let pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    pub fn issue(&self, claims: &Claims) -> Leaf {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::new(vec![claims.name.to_owned()]).unwrap();
        let now = OffsetDateTime::now_utc();
        params.not_before = now + Duration::days(claims.valid.0);
        params.not_after = now + Duration::days(claims.valid.1);
        params.serial_number = Some(SerialNumber::from(vec![2; 8]));
        params.extended_key_usages = claims.usages.clone();
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        Leaf { chain, key: key.serialize_pem() }
    }

    pub fn identity(&self) -> Identity {
        self.issue(&Claims::default()).load(&self.pem).unwrap()
    }
}

/// The identity that nodes have by default.
pub fn identity() -> &'static Identity {
    static IDENTITY: OnceLock<Identity> = OnceLock::new();
    IDENTITY.get_or_init(|| Ca::new().identity())
}
