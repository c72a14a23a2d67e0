//! The three PEM files of an identity.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use crate::identity::{Identity, IdentityError, Pem, ROLES, pem, redact, sha256};

/// The paths of the three PEM files that make an [`Identity`], so that a node can load them again when they
/// change. [`Identity::from_pem_files`] describes the files.
///
/// ```no_run
/// use cluster_quic::{ClusterTransport, Config, IdentityFiles};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let files = IdentityFiles::new("/tls/tls.crt", "/tls/tls.key", "/tls/ca.crt");
/// let node = ClusterTransport::bind(Config::builder("sys").build()?, &files.load()?)?;
/// node.watch_identity(files, IdentityFiles::PERIOD).detach();
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "the paths `cert`, `key` and `ca`")]
pub struct IdentityFiles {
    #[serde(rename = "cert")]
    certificate_chain: PathBuf,
    #[serde(rename = "key")]
    private_key: PathBuf,
    #[serde(rename = "ca")]
    ca_bundle: PathBuf,
}

impl IdentityFiles {
    /// A good period for [`watch_identity`](crate::ClusterTransport::watch_identity): short enough for
    /// certificates that live for minutes, and long enough for a network file system.
    pub const PERIOD: Duration = Duration::from_secs(10);

    /// Stores the paths. Does not look at the files.
    pub fn new(
        certificate_chain: impl Into<PathBuf>,
        private_key: impl Into<PathBuf>,
        ca_bundle: impl Into<PathBuf>,
    ) -> Self {
        Self {
            certificate_chain: certificate_chain.into(),
            private_key: private_key.into(),
            ca_bundle: ca_bundle.into(),
        }
    }

    /// Loads the identity that the files hold now. Blocks while it reads.
    ///
    /// # Errors
    /// The errors of [`Identity::from_pem_files`].
    pub fn load(&self) -> Result<Identity, IdentityError> {
        let [chain, key, ca_bundle] = self.paths();
        Identity::from_pem_files(chain, key, ca_bundle)
    }

    /// The paths of the certificate chain, the private key and the CA bundle.
    pub fn paths(&self) -> [&Path; 3] {
        [&self.certificate_chain, &self.private_key, &self.ca_bundle]
    }

    /// The error for a file system that does not answer.
    pub(crate) fn hang(&self) -> IdentityError {
        let place = self.paths().map(|path| redact::path(path).display().to_string()).join(" or ");
        IdentityError::read(place, io::ErrorKind::TimedOut.into())
    }

    pub(crate) fn read(&self) -> Contents {
        Contents(self.paths().map(pem::read_file))
    }

    /// Splits what was read into its blocks.
    pub(crate) fn blocks(&self, contents: Contents) -> [Result<Pem, IdentityError>; 3] {
        let [chain, key, ca_bundle] = contents.0;
        let found = |(n, read)| Pem::found(ROLES[n], self.paths()[n], read);
        [(0, chain), (1, key), (2, ca_bundle)].map(found)
    }
}

impl fmt::Debug for IdentityFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdentityFiles")
            .field("certificate_chain", &redact::path(&self.certificate_chain))
            .field("private_key", &redact::path(&self.private_key))
            .field("ca_bundle", &redact::path(&self.ca_bundle))
            .finish()
    }
}

/// The content of each file, or why it could not be read.
pub(crate) struct Contents(pub(crate) [io::Result<Vec<u8>>; 3]);

impl Contents {
    /// A hash of all three.
    pub(crate) fn hash(&self) -> [u8; 32] {
        sha256(self.0.each_ref().map(hash_of).as_flattened())
    }
}

/// Two failures of the same kind count as the same content.
pub(crate) fn hash_of(content: &io::Result<Vec<u8>>) -> [u8; 32] {
    match content {
        Ok(bytes) => sha256(bytes),
        Err(error) => sha256(format!("unreadable: {:?}", error.kind()).as_bytes()),
    }
}
