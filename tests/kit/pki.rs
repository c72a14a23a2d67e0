//! A CA that issues what `DevCa` does not: URIs, faulty certificates, intermediates and CRLs.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_quic::Identity;
use cluster_quic::certs::DevCertificate;
use cluster_quic::errors::IdentityError;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType, SigningKey,
    date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

pub struct Ca {
    issuer: CertifiedIssuer<'static, KeyPair>,
    params: CertificateParams,
    is_root: bool,
}

/// A certificate and its key as PEM.
pub struct Leaf {
    pub chain: String,
    pub key: String,
}

fn ca_params(name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = true;
    change(&mut params);
    params
}

impl Ca {
    pub fn new(name: &str) -> Self {
        Self::with(name, KeyPair::generate().unwrap(), None, |_| {})
    }

    pub fn intermediate(&self, change: impl FnOnce(&mut CertificateParams)) -> Self {
        Self::with("middle", KeyPair::generate().unwrap(), Some(self), change)
    }

    pub fn with(
        name: &str,
        key: KeyPair,
        parent: Option<&Self>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let params = ca_params(name, change);
        let issuer = match parent {
            Some(parent) => CertifiedIssuer::signed_by(params.clone(), key, &parent.issuer),
            None => CertifiedIssuer::self_signed(params.clone(), key),
        };
        Self { issuer: issuer.unwrap(), params, is_root: parent.is_none() }
    }

    pub fn is_root(&self) -> bool {
        self.is_root
    }

    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// `names` are hosts or URIs.
    pub fn issue(&self, names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Leaf {
        let (uris, hosts): (Vec<_>, Vec<_>) =
            names.iter().map(|name| name.to_string()).partition(|name| name.contains("://"));
        let mut params = CertificateParams::new(hosts).unwrap();
        params
            .subject_alt_names
            .extend(uris.into_iter().map(|uri| SanType::URI(uri.try_into().unwrap())));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        Leaf {
            chain: params.signed_by(&key, &self.issuer).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }

    pub fn identity(&self, names: &[&str]) -> Identity {
        self.issue(names, |_| {}).load(&self.pem()).unwrap()
    }

    /// Like [`revoke`](Self::revoke) without extensions, as `openssl ca` writes it by default.
    pub fn revoke_in_version_1(&self, serial: u64) -> String {
        /// The encodings of a sequence's elements.
        fn elements(sequence: &[u8]) -> Vec<&[u8]> {
            let header = |der: &[u8]| match der[1] {
                0x81 => (3, usize::from(der[2])),
                0x82 => (4, usize::from(der[2]) << 8 | usize::from(der[3])),
                len => (2, usize::from(len)),
            };
            let mut rest = &sequence[header(sequence).0..];
            std::iter::from_fn(|| {
                let (head, len) = (!rest.is_empty()).then(|| header(rest))?;
                rest.split_off(..head + len)
            })
            .collect()
        }
        let sequence = |parts: &[&[u8]]| {
            let (content, len) = (parts.concat(), u8::try_from(parts.concat().len()).unwrap());
            [if len < 128 { vec![0x30, len] } else { vec![0x30, 0x81, len] }, content].concat()
        };
        let der =
            CertificateRevocationListDer::from_pem_slice(self.revoke(serial).as_bytes()).unwrap();
        let outer = elements(&der);
        let list = sequence(&elements(outer[0])[1..6]);
        let signature = self.issuer.key().sign(&list).unwrap();
        let der = sequence(&[&list, outer[1], &[3, signature.len() as u8 + 1, 0], &signature]);
        format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", STANDARD.encode(der))
    }

    pub fn revoke(&self, serial: u64) -> String {
        self.crl([serial], |_| {})
    }

    /// A CRL whose next update was due long ago. `change` may spell the issuer's name differently.
    pub fn crl(
        &self,
        serials: impl IntoIterator<Item = u64>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> String {
        let long_ago = date_time_ymd(2020, 1, 1);
        let entry = |serial: u64| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: long_ago,
            reason_code: None,
            invalidity_date: None,
        };
        let mut issuer = self.params.clone();
        change(&mut issuer);
        let list = CertificateRevocationListParams {
            this_update: long_ago,
            next_update: date_time_ymd(2020, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.into_iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&Issuer::new(issuer, self.issuer.key())).unwrap().pem().unwrap()
    }
}

impl From<DevCertificate> for Leaf {
    fn from(issued: DevCertificate) -> Self {
        Self { chain: issued.chain, key: issued.key }
    }
}

impl Leaf {
    pub fn der(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let chain = CertificateDer::pem_slice_iter(self.chain.as_bytes());
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap();
        (chain.map(Result::unwrap).collect(), key)
    }

    /// Appends an intermediate to the chain.
    pub fn with(mut self, ca: &Ca) -> Self {
        self.chain += &ca.pem();
        self
    }

    pub fn load(&self, bundle: &str) -> Result<Identity, IdentityError> {
        Identity::from_pem(self.chain.as_bytes(), self.key.as_bytes(), bundle.as_bytes())
    }
}
