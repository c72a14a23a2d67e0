//! [`ClusterSecret`]: one shared secret in place of a CA. docs/wire.md specifies its text and the derivation, which never change.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData,
};

use super::dev_certs::names::subject_alt_names;
use super::secret_ca::{CA_NAME, is_from_secret};
use super::trust::{Bundle, Trust};
use super::{Identity, IdentityError, Pem, ROLES, backdated, hex, pem, redact, sha256};
use crate::util::text::{SECRET_MARKER, decode_file};

const PREFIX: &str = "cqsecret1_";
const CHECKSUM_BYTES: usize = 4;

const SALT: &[u8] = b"cluster-quic cluster secret v1";

/// What precedes an Ed25519 key in PKCS #8 (RFC 8410, section 10.3).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A certificate is valid for so long before and after it is issued, and is renewed after half of that. So the nodes' clocks may differ
/// by two weeks.
const VALIDITY: Duration = Duration::from_hours(30 * 24);

/// A rotation needs two. The limit keeps a wrong file from taking long.
const MAX_SECRETS: usize = 16;

/// A secret that admits its holders to a cluster, with no certificate files to issue or renew.
///
/// Mutual TLS works as with files. Each node derives the same CA from the secret, issues itself a certificate, and renews that while
/// it runs.
///
/// ```
/// use cluster_quic::{ClusterSecret, ClusterTransport, Config};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let secret: ClusterSecret = ClusterSecret::generate()?.parse()?; // in production: `from_file`
/// let config = Config::builder("demo").build()?;
/// let identity = secret.identity(&config)?;
/// let node = ClusterTransport::bind(config, &identity)?;
/// # Ok(())
/// # }
/// ```
///
/// **Each holder of the secret can take any name.** So [`allow`](crate::ConfigBuilder::allow), revocation and an interceptor that
/// checks names cannot keep a holder out. Only a new secret can.
///
/// # Several secrets
/// A text or a file may hold several secrets, separated by line breaks, spaces or commas. The node's certificate comes from the first
/// one, and the node trusts all of them. To rotate a secret without an outage, give all nodes `OLD NEW`, then `NEW OLD`, and then `NEW`.
/// At each step, restart the node, or let it [watch the file](crate::ClusterTransport::watch_secret).
///
/// Capitals, lines that begin with `#`, a byte order mark and UTF-16 are allowed. No function returns or prints the secret.
#[derive(Clone, PartialEq, Eq)]
#[doc(alias("token", "password", "psk", "cookie"))]
pub struct ClusterSecret(Arc<[[u8; 32]]>);

impl ClusterSecret {
    /// Returns the text of a new secret, made from 256 random bits. The command `cluster-quic secret` does the same.
    ///
    /// # Errors
    /// [`IdentityError::Configuration`] if the system has no random numbers.
    pub fn generate() -> Result<String, IdentityError> {
        let mut key = [0; 32];
        aws_lc_rs::rand::fill(&mut key).map_err(|_| failed("the system has no random numbers"))?;
        Ok(text_of(&key))
    }

    /// Reads one or more secrets from a file.
    ///
    /// # Errors
    /// [`IdentityError::Read`], or [`IdentityError::Secret`] if the file holds anything else. A password is refused, because
    /// anybody who sees a node's certificate could test guesses of it offline.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        Self::from_content(path.as_ref(), pem::read_file(path.as_ref()))
    }

    /// What errors call the file.
    pub(crate) fn place(path: &Path) -> String {
        format!("secret file {}", redact::path(path).display())
    }

    pub(crate) fn from_content(
        path: &Path,
        content: std::io::Result<Vec<u8>>,
    ) -> Result<Self, IdentityError> {
        let place = Self::place(path);
        match content {
            Ok(bytes) => {
                Self::parse(&bytes).map_err(|problem| IdentityError::Secret { place, problem })
            }
            Err(error) => Err(IdentityError::read(place, error)),
        }
    }

    /// The certificates of the secrets' CAs, as PEM. They are public. A node that has them in its CA bundle trusts the holders of the
    /// secret, which lets a cluster [move to a CA](crate::manual::secret#moving-to-a-ca) while it runs.
    ///
    /// # Errors
    /// [`IdentityError::Configuration`] if the cryptography fails.
    pub fn ca_bundle(&self) -> Result<String, IdentityError> {
        self.0.iter().map(|secret| Ok(authority(secret).map_err(failed)?.1)).collect()
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, &'static str> {
        // A comment may have any encoding. PowerShell's `>>` appends UTF-16 to any file, which puts a NUL beside each character.
        let (Ok(text) | Err(text)) = decode_file(bytes);
        let text = text.replace('\0', "");
        let is_blank = |c: char| c.is_whitespace() || ",\u{feff}\u{fffd}\u{200b}".contains(c);
        let lines = text
            .split(['\n', '\r'])
            .filter(|line| !line.trim_start_matches(is_blank).starts_with('#'));
        let words = lines.flat_map(|line| line.split(is_blank)).filter(|word| !word.is_empty());
        let keys = words.take(MAX_SECRETS + 1).map(key_of).collect::<Result<Vec<_>, _>>()?;
        match keys.len() {
            0 => Err("it is empty"),
            1..=MAX_SECRETS => Ok(Self(keys.into())),
            _ => Err("it has more than 16 secrets"),
        }
    }

    /// The identity that takes the place of a node's `present` one. It keeps the CAs and CRLs that the application has added.
    pub(crate) fn succeed(
        &self,
        present: Option<Identity>,
        now: SystemTime,
    ) -> Result<Identity, IdentityError> {
        let present = present.filter(|present| present.inner.secret.is_some());
        let present = present.ok_or_else(|| failed("the node's identity is not from a secret"))?;
        if present.inner.secret.as_ref() == Some(self) {
            return Ok(present);
        }
        let (new, old) = (self.issue(present.names(), now)?.inner, &present.inner.trust.bundle);
        let mut bundle = Bundle { crls: old.crls.clone(), ..new.trust.bundle.clone() };
        for ca in old.cas.iter().filter(|ca| !is_from_secret(ca)) {
            Arc::make_mut(&mut bundle.roots).add(ca.clone()).map_err(failed)?;
            bundle.cas.push(ca.clone());
        }
        let trust = Trust::new(bundle, &new.chain)?;
        Ok(Identity { inner: Arc::new(new.with_trust(trust, new.findings.clone(), Vec::new())) })
    }

    /// An identity whose certificate covers `names`. The node that uses it renews the certificate.
    pub(crate) fn issue(
        &self,
        names: &[String],
        now: SystemTime,
    ) -> Result<Identity, IdentityError> {
        let cas = self.0.iter().map(authority).collect::<Result<Vec<_>, _>>().map_err(failed)?;
        // A node keeps its key when it restarts, so its peers accept its stateless resets.
        let key =
            derive_key(&self.0[0], &format!("node key {}", names.join(" "))).map_err(failed)?;
        let mut params = named("cluster node");
        params.subject_alt_names = subject_alt_names(names).map_err(failed)?;
        params.not_before = backdated(now, VALIDITY).into();
        params.not_after = (now + VALIDITY).into();
        // By default rcgen derives it from the key, which stays the same.
        params.serial_number =
            Some(sha256(format!("{names:?} {now:?}").as_bytes())[..16].to_vec().into());
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let chain = params.signed_by(&key, &cas[0].0).map_err(failed)?.pem();
        let texts = [chain, key.serialize_pem(), cas.into_iter().map(|(_, pem)| pem).collect()];
        let mut files = [0, 1, 2].map(|n| Pem::in_memory(ROLES[n], texts[n].as_bytes()));
        let mut identity = Identity::load(files.each_mut(), now)?;
        Arc::get_mut(&mut identity.inner).expect("it was just made").secret = Some(self.clone());
        Ok(identity)
    }
}

/// Reads one or more secrets, as [`from_file`](ClusterSecret::from_file) does.
impl FromStr for ClusterSecret {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let error = |problem| IdentityError::Secret { place: "the cluster secret".into(), problem };
        Self::parse(text.as_bytes()).map_err(error)
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterSecret({} not shown)", self.0.len())
    }
}

impl Identity {
    /// The same identity with a new certificate, if it is from a secret and that is due. It is also due if the clock was set back.
    pub(crate) fn reissued(&self, now: SystemTime) -> Option<Result<Self, IdentityError>> {
        let (secret, issued) = (self.inner.secret.as_ref()?, self.not_after() - VALIDITY);
        let distance = now.duration_since(issued).unwrap_or_else(|early| early.duration());
        (distance > VALIDITY / 2).then(|| {
            let (new, old) = (secret.issue(self.names(), now)?.inner, &self.inner);
            // The application may have changed the bundle.
            let trust = Trust::new(old.trust.bundle.clone(), &new.chain)?;
            Ok(Self {
                inner: Arc::new(new.with_trust(trust, old.findings.clone(), old.warnings.clone())),
            })
        })
    }
}

fn text_of(key: &[u8; 32]) -> String {
    format!("{PREFIX}{}{}", hex(key), hex(&sha256(key)[..CHECKSUM_BYTES]))
}

fn key_of(word: &str) -> Result<[u8; 32], &'static str> {
    let word = word.to_ascii_lowercase();
    let Some(digits) = word.strip_prefix(PREFIX) else {
        return Err(match word.contains(SECRET_MARKER) {
            true => "it is in quotes, has other text in front, or is from a later release",
            false => "it is not a generated secret, and a password could be guessed",
        });
    };
    let byte = |n: usize| u8::from_str_radix(digits.get(2 * n..2 * n + 2)?, 16).ok();
    let key = std::array::from_fn(|n| byte(n).unwrap_or_default());
    if text_of(&key) == word { Ok(key) } else { Err("it is incomplete or has a wrong character") }
}

fn derive_key(secret: &[u8; 32], label: &str) -> Result<KeyPair, rcgen::Error> {
    let (mut seed, info) = ([0; 32], [label.as_bytes()]);
    let key = Salt::new(HKDF_SHA256, SALT).extract(secret);
    key.expand(&info, HKDF_SHA256)
        .and_then(|okm| okm.fill(&mut seed))
        .expect("one block is not too long");
    KeyPair::from_pkcs8_der_and_sign_algo(&[PKCS8_PREFIX, &seed].concat().into(), &PKCS_ED25519)
}

/// The secret's CA, and its certificate. rcgen's default validity is 1975 to 4096.
fn authority(secret: &[u8; 32]) -> Result<(Issuer<'static, KeyPair>, String), rcgen::Error> {
    let key = derive_key(secret, "ca key")?;
    let mut params = named(&format!("{CA_NAME}{}", hex(&sha256(key.der_bytes())[..8])));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let certificate = params.self_signed(&key)?.pem();
    Ok((Issuer::new(params, key), certificate))
}

fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn failed(error: impl fmt::Display) -> IdentityError {
    IdentityError::Configuration { detail: error.to_string() }
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;

    #[test]
    fn capitals_give_the_same_secret_and_are_not_shown() {
        let text = ClusterSecret::generate().unwrap();
        let capitals = text.to_uppercase();
        assert_eq!(capitals.parse::<ClusterSecret>().unwrap(), text.parse().unwrap());
        assert!(crate::util::text::holds_secret(capitals.as_bytes()));
    }

    #[test]
    fn a_host_without_a_clock_starts_and_renews_when_the_clock_is_set() {
        let secret: ClusterSecret = ClusterSecret::generate().unwrap().parse().unwrap();
        for since_1970 in [Duration::ZERO, Duration::from_secs(20), VALIDITY] {
            let identity =
                secret.issue(&["a".into()], SystemTime::UNIX_EPOCH + since_1970).unwrap();
            identity.reissued(SystemTime::now()).unwrap().unwrap().check_handshake().unwrap();
        }
    }

    #[test]
    fn derivation_is_that_of_the_specification() {
        let page =
            include_str!("../../docs/wire.md").split_once("### The cluster secret").unwrap().1;
        let value = |name: &str| {
            let lines = page.lines().filter_map(|line| line.strip_prefix(name));
            Vec::from_iter(lines.map(str::trim))
        };
        let (texts, keys, names) = (value("text:"), value("public key:"), value("common name:"));
        assert_eq!(texts, [text_of(&[0; 32]), text_of(&std::array::from_fn(|n| n as u8))]);
        for (n, text) in texts.into_iter().enumerate() {
            let identity =
                text.parse::<ClusterSecret>().unwrap().issue(&["a".into()], SystemTime::now());
            let identity = identity.unwrap();
            let ca = X509Certificate::from_der(&identity.inner.trust.bundle.cas[0]).unwrap().1;
            assert_eq!(hex(&ca.public_key().subject_public_key.data), keys[n]);
            assert_eq!(ca.subject().to_string(), format!("CN={}", names[n]));
            // Peers compare the name's encoding, which is a UTF8String.
            assert!(ca.subject().as_raw().ends_with(&[b"\x0c\x24", names[n].as_bytes()].concat()));
        }
    }
}
