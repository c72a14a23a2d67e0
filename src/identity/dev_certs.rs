//! Makes certificates for development and tests.

mod ca_files;
mod error;
mod files;
pub(super) mod names;

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aws_lc_rs::rand;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber,
};

use crate::identity::{Identity, hex, iso_utc, redact, sha256};
use ca_files::CaFiles;
pub use error::DevCertError;
use error::not_generated;
use files::{Access, Existing, file_error, write};
use names::{check_node_name, san_text, subject_alt_names};

/// rcgen's default differs between its releases, and P-384 makes handshakes slower.
static KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// A certificate authority for development and tests.
///
/// It issues certificates that meet every requirement of an [`Identity`]. Do not use it in production, because
/// its private key is in memory, and unencrypted in a file if you save the CA.
///
/// Node certificates are valid for 30 days, and the CA for 365 days. Both are valid from five minutes before
/// they are made, because the clocks of two machines may differ a little. All keys are ECDSA P-256, which every
/// TLS library understands.
///
/// All nodes of a cluster need certificates from the same authority:
///
/// ```
/// use cluster_quic::DevCa;
///
/// let ca = DevCa::new("my test cluster")?;
/// let a = ca.identity(&["localhost", "127.0.0.1"])?;
/// let b = ca.identity(&["localhost", "127.0.0.1"])?;
/// # Ok::<(), cluster_quic::DevCertError>(())
/// ```
pub struct DevCa {
    certificate: String,
    not_after: SystemTime,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate from a [`DevCa`] with its private key, both as PEM text. `Debug` does not show
/// the key.
#[derive(Clone)]
#[non_exhaustive]
pub struct DevCertificate {
    /// The certificate, one `CERTIFICATE` block. The CA is not part of it.
    pub chain: String,
    /// The private key, one `PRIVATE KEY` block (PKCS #8, unencrypted).
    pub key: String,
    /// The DNS names and IP addresses that it covers.
    pub names: Vec<String>,
    /// When it expires.
    pub not_after: SystemTime,
}

/// What [`DevCa::write_to`] wrote for one node. The three files are the arguments of
/// [`Identity::from_pem_files`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DevFiles {
    /// The CA certificate, `ca.pem`.
    pub ca: PathBuf,
    /// The node's certificate, `<node>.pem`.
    pub certificate: PathBuf,
    /// The node's private key, `<node>-key.pem`.
    pub private_key: PathBuf,
    /// The DNS names and IP addresses that the certificate covers.
    pub names: Vec<String>,
    /// When the certificate expires.
    pub not_after: SystemTime,
}

/// Lets a test make certificates that nodes refuse. Not part of the stable interface.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct DevCertOptions {
    /// The beginning of the validity.
    pub not_before: SystemTime,
    /// The end of the validity.
    pub not_after: SystemTime,
    /// Whether the extended key usage allows server authentication.
    pub server_auth: bool,
    /// Whether the extended key usage allows client authentication. If neither is allowed, the
    /// extension is left out, which allows both.
    pub client_auth: bool,
}

impl Default for DevCertOptions {
    fn default() -> Self {
        let now = SystemTime::now();
        Self {
            not_before: super::backdated(now, BACKDATED),
            not_after: now + NODE_VALIDITY,
            server_auth: true,
            client_auth: true,
        }
    }
}

impl DevCa {
    /// Creates a new CA, in memory only. `name` has 1 to 40 characters, and is only a label for people to read.
    ///
    /// Two CAs with the same name are still different: the nodes of one do not trust the nodes of the other.
    ///
    /// # Errors
    ///
    /// If the name cannot be used, or a key cannot be generated.
    pub fn new(name: impl Into<String>) -> Result<Self, DevCertError> {
        let name = name.into();
        let length = name.chars().count();
        if name.trim().is_empty() || length > 40 || name.chars().any(char::is_control) {
            return Err(DevCertError::CaName { name: redact::name(&name) });
        }
        let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(not_generated)?;
        let now = SystemTime::now();
        let not_after = now + CA_VALIDITY;
        let mut params = params(super::backdated(now, BACKDATED), not_after)?;
        params.distinguished_name.push(DnType::CommonName, name);
        // A certificate refers to its issuer by name. If two CAs had the same name, a peer would report a bad
        // signature instead of an unknown issuer, and people would look for the wrong fault.
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, format!("development CA {}", key_tag(&key)));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(not_generated)?.pem();
        Ok(Self { certificate, not_after, issuer: Issuer::new(params, key) })
    }

    /// Loads the CA from `ca.pem` and `ca-key.pem` in `dir`. If neither file exists, it makes a new CA and
    /// writes it there. The folder is created if it does not exist.
    ///
    /// An existing CA is never overwritten, and processes that start at the same time get the same CA. On Unix, only the key
    /// file's owner can read it. On Windows the file has the permissions of its folder.
    ///
    /// # Errors
    ///
    /// If the folder cannot be read or written, holds only one of the two files, or holds a CA
    /// that is malformed or has expired.
    pub fn load_or_create(dir: impl AsRef<Path>) -> Result<Self, DevCertError> {
        let files = CaFiles::within(dir.as_ref());
        if let Some(ca) = files.load()? {
            return Ok(ca);
        }
        let ca = Self::new("cluster-quic")?;
        match ca.save_to(dir.as_ref()) {
            Ok(()) => Ok(ca),
            // Another process may have been faster.
            Err(error) => files.load()?.ok_or(error),
        }
    }

    /// Loads the CA from `ca.pem` and `ca-key.pem` in `dir`. `None` if neither file exists.
    ///
    /// # Errors
    ///
    /// As for [`load_or_create`](Self::load_or_create).
    pub fn load(dir: impl AsRef<Path>) -> Result<Option<Self>, DevCertError> {
        CaFiles::within(dir.as_ref()).load()
    }

    /// Writes the CA to `dir` as `ca.pem` and `ca-key.pem`, unless it is there already. The folder is created
    /// if it does not exist. Another CA is never overwritten.
    ///
    /// # Errors
    ///
    /// If the folder belongs to another CA, or cannot be written.
    pub fn save_to(&self, dir: impl AsRef<Path>) -> Result<(), DevCertError> {
        let dir = dir.as_ref();
        if redact::path(dir) != dir {
            // A key must not become the name of a folder.
            return Err(file_error(dir, "created")(io::ErrorKind::InvalidInput.into()));
        }
        fs::create_dir_all(dir).map_err(file_error(dir, "created"))?;
        let files = CaFiles::within(dir);
        if let Some(present) = files.load()? {
            return if same_key(&present.issuer, &self.issuer) {
                Ok(())
            } else {
                Err(DevCertError::DifferentCa { path: files.certificate })
            };
        }
        // Place the key first. If two processes make a CA in this folder at the same time, only one of them can
        // create the key file, and the other one gets an error.
        let key = self.issuer.key().serialize_pem();
        let key = write(&files.key, &key, Access::Owner)?;
        let certificate = write(&files.certificate, &self.certificate, Access::Everyone)?;
        key.place(Existing::Keep)?;
        certificate.place(Existing::Keep)
    }

    /// The CA's certificate as PEM text: the CA bundle of every node of the cluster.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// When the CA itself expires. The certificates it issues expire no later.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }

    /// Issues a certificate with a new key that covers `names`: DNS names (a leading `*.` is a
    /// wildcard) and IP addresses (IPv6 with or without brackets).
    ///
    /// # Errors
    ///
    /// If `names` is empty, if one of them is neither a DNS name nor an IP address, or if a key cannot be
    /// generated.
    pub fn issue(&self, names: &[impl AsRef<str>]) -> Result<DevCertificate, DevCertError> {
        let mut options = DevCertOptions::default();
        options.not_after = options.not_after.min(self.not_after);
        self.issue_with(names, &options)
    }

    /// Like [`issue`](Self::issue), with the validity and the extended key usage that `options` give.
    #[doc(hidden)]
    pub fn issue_with(
        &self,
        names: &[impl AsRef<str>],
        options: &DevCertOptions,
    ) -> Result<DevCertificate, DevCertError> {
        let subject_alt_names = subject_alt_names(names)?;
        let names: Vec<String> = subject_alt_names.iter().map(san_text).collect();
        let mut params = params(options.not_before, options.not_after)?;
        // Only people read this. Peers check the subject alternative names. X.520 allows 64 characters.
        let common_name = names.iter().find(|name| name.len() <= 64);
        params
            .distinguished_name
            .push(DnType::CommonName, common_name.map_or("cluster node", String::as_str));
        params.subject_alt_names = subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        if options.server_auth {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        if options.client_auth {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(not_generated)?;
        Ok(DevCertificate {
            chain: params.signed_by(&key, &self.issuer).map_err(not_generated)?.pem(),
            key: key.serialize_pem(),
            names,
            not_after: options.not_after,
        })
    }

    /// Issues a certificate for `names`, and returns it as an [`Identity`] that trusts this CA.
    ///
    /// # Errors
    ///
    /// As for [`issue`](Self::issue).
    pub fn identity(&self, names: &[impl AsRef<str>]) -> Result<Identity, DevCertError> {
        let issued = self.issue(names)?;
        Ok(Identity::from_pem(
            issued.chain.as_bytes(),
            issued.key.as_bytes(),
            self.certificate.as_bytes(),
        )?)
    }

    /// Issues a certificate for `names` and writes it to `dir` as `<node>.pem` and `<node>-key.pem`. Existing
    /// files with these names are replaced. The CA's own `ca.pem` and `ca-key.pem` are written too, unless they
    /// exist.
    ///
    /// A node name consists of ASCII letters, digits, `-`, `_` and `.`. Each file appears atomically. On Unix, a key file is
    /// readable only by its owner from the moment that it is created. On Windows it has the permissions of its folder.
    ///
    /// # Errors
    ///
    /// If the node name or one of the names cannot be used, the folder belongs to another CA, or
    /// it cannot be written.
    pub fn write_to(
        &self,
        dir: impl AsRef<Path>,
        node: &str,
        names: &[impl AsRef<str>],
    ) -> Result<DevFiles, DevCertError> {
        self.write_files(dir.as_ref(), node, names, Existing::Replace)
    }

    /// Like [`write_to`](Self::write_to), but it never replaces a file. If the node's certificate or key
    /// exists, neither is written.
    ///
    /// # Errors
    ///
    /// As for `write_to`, and [`DevCertError::File`] of kind `AlreadyExists`.
    pub fn write_new_to(
        &self,
        dir: impl AsRef<Path>,
        node: &str,
        names: &[impl AsRef<str>],
    ) -> Result<DevFiles, DevCertError> {
        self.write_files(dir.as_ref(), node, names, Existing::Keep)
    }

    fn write_files(
        &self,
        dir: &Path,
        node: &str,
        names: &[impl AsRef<str>],
        existing: Existing,
    ) -> Result<DevFiles, DevCertError> {
        check_node_name(node)?;
        let issued = self.issue(names)?;
        self.save_to(dir)?;
        let files = DevFiles {
            ca: CaFiles::within(dir).certificate,
            certificate: dir.join(format!("{node}.pem")),
            private_key: dir.join(format!("{node}-key.pem")),
            names: issued.names,
            not_after: issued.not_after,
        };
        if existing == Existing::Keep && files.certificate.exists() {
            // Check this before the key is written, because the key would stay behind.
            let error = io::ErrorKind::AlreadyExists.into();
            return Err(file_error(&files.certificate, "written")(error));
        }
        // Both are complete before one has its name, because a new key does not fit the old certificate.
        let key = write(&files.private_key, &issued.key, Access::Owner)?;
        let certificate = write(&files.certificate, &issued.chain, Access::Everyone)?;
        key.place(existing)?;
        certificate.place(existing)?;
        Ok(files)
    }
}

impl fmt::Debug for DevCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DevCa")
            .field("not_after", &format_args!("{}", iso_utc(self.not_after)))
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for DevCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DevCertificate")
            .field("names", &self.names)
            .field("not_after", &format_args!("{}", iso_utc(self.not_after)))
            .finish_non_exhaustive()
    }
}

const BACKDATED: Duration = Duration::from_mins(5);
const NODE_VALIDITY: Duration = Duration::from_hours(30 * 24);
const CA_VALIDITY: Duration = Duration::from_hours(365 * 24);

/// The parameters that the certificates of CAs and nodes have in common.
fn params(
    not_before: SystemTime,
    not_after: SystemTime,
) -> Result<CertificateParams, DevCertError> {
    if not_before >= not_after {
        return Err(DevCertError::Validity { not_before, not_after });
    }
    let mut serial = [0; 16];
    rand::fill(&mut serial).map_err(|_| DevCertError::Random)?;
    // A serial number must be positive, and must not begin with a zero byte.
    serial[0] = serial[0] & 0x7f | 0x40;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = not_before.into();
    params.not_after = not_after.into();
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

/// A short text that differs from key to key.
fn key_tag(key: &KeyPair) -> String {
    hex(&sha256(&key.subject_public_key_info())[..6])
}

fn same_key(a: &Issuer<'_, KeyPair>, b: &Issuer<'_, KeyPair>) -> bool {
    a.key().subject_public_key_info() == b.key().subject_public_key_info()
}
