//! A CA that issues what `DevCa` does not: URIs, faulty certificates, intermediates and CRLs.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_quic::{Identity, IdentityError};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType, SigningKey,
    date_time_ymd,
};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

pub(crate) struct Ca(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key as PEM.
pub(crate) struct Leaf {
    pub(crate) chain: String,
    pub(crate) key: String,
}

fn ca_params(name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    change(&mut params);
    params
}

impl Ca {
    pub(crate) fn new(name: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        Self(CertifiedIssuer::self_signed(ca_params(name, |_| {}), key).unwrap())
    }

    pub(crate) fn intermediate(&self, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let (params, key) = (ca_params("middle", change), KeyPair::generate().unwrap());
        Self(CertifiedIssuer::signed_by(params, key, &self.0).unwrap())
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// `names` are hosts or URIs.
    pub(crate) fn issue(
        &self,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Leaf {
        let (uris, hosts): (Vec<_>, Vec<_>) =
            names.iter().map(|name| name.to_string()).partition(|name| name.contains("://"));
        let mut params = CertificateParams::new(hosts).unwrap();
        params
            .subject_alt_names
            .extend(uris.into_iter().map(|uri| SanType::URI(uri.try_into().unwrap())));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        Leaf { chain: params.signed_by(&key, &self.0).unwrap().pem(), key: key.serialize_pem() }
    }

    pub(crate) fn identity(&self, names: &[&str]) -> Identity {
        self.issue(names, |_| {}).load(&self.pem()).unwrap()
    }

    /// Like [`revoke`](Self::revoke) without extensions, as `openssl ca` writes it by default.
    pub(crate) fn revoke_in_version_1(&self, serial: u64) -> String {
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
        let signature = self.0.key().sign(&list).unwrap();
        let der = sequence(&[&list, outer[1], &[3, signature.len() as u8 + 1, 0], &signature]);
        format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", STANDARD.encode(der))
    }

    /// A CRL whose next update was due long ago.
    pub(crate) fn revoke(&self, serial: u64) -> String {
        let long_ago = date_time_ymd(2020, 1, 1);
        let revoked = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: long_ago,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: long_ago,
            next_update: date_time_ymd(2020, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).unwrap().pem().unwrap()
    }
}

impl Leaf {
    pub(crate) fn load(&self, bundle: &str) -> Result<Identity, IdentityError> {
        Identity::from_pem(self.chain.as_bytes(), self.key.as_bytes(), bundle.as_bytes())
    }
}
