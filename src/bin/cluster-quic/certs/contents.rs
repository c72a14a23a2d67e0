//! Reads a PEM file and finds out what is in it, even if the user has confused the files.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cluster_quic::cli_support::{Blocks, read_file};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

use crate::certificate::Description;

/// The contents of a file.
pub(super) struct Contents {
    pub(super) path: PathBuf,
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) crls: Vec<CertificateRevocationListDer<'static>>,
    has_key: bool,
    /// The labels of the file's PEM blocks, each once.
    labels: Vec<String>,
    der: bool,
    /// Why the file or one of its blocks cannot be read.
    pub(super) problem: Option<String>,
    /// Unix permission bits.
    pub(super) mode: Option<u32>,
}

/// The kind of a file, judged by its contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Key,
    /// Certificates, of which the first is a node's.
    Node,
    /// Only CA certificates.
    Ca,
    Other,
}

impl Contents {
    pub(super) fn read(path: &Path) -> Self {
        let bytes = read_file(path);
        let Blocks { certificates, crls, keys, encrypted, labels, der, problems, .. } =
            Blocks::read(bytes.as_deref().unwrap_or_default());
        let problem = match bytes {
            Ok(_) => problems.first().map(|problem| format!("is not valid PEM: {problem}")),
            Err(error) => Some(format!("cannot be read: {error}")),
        };
        Self {
            path: path.into(),
            certificates,
            crls,
            has_key: encrypted || !keys.is_empty(),
            labels,
            der,
            problem,
            mode: mode(path),
        }
    }

    pub(super) fn kind(&self, now: SystemTime) -> Kind {
        let is_ca = |der: &CertificateDer<'_>| Description::of(der, now).is_ok_and(|d| d.ca);
        match (self.certificates.is_empty(), !self.has_key) {
            (true, false) => Kind::Key,
            (false, true) if self.certificates.iter().all(is_ca) => Kind::Ca,
            (false, true) if !is_ca(&self.certificates[0]) => Kind::Node,
            _ => Kind::Other,
        }
    }

    /// Says what the file has in place of the `expected` block.
    pub(super) fn instead(&self, expected: &str) -> String {
        if let Some(problem) = &self.problem {
            return problem.clone();
        }
        if self.der {
            return "is DER, the binary form, and not PEM".into();
        }
        match &self.labels[..] {
            [] => format!("is not a PEM file: it has no block of {expected}"),
            labels => format!("has no {expected}, only {}", labels.join(", ")),
        }
    }

    pub(super) fn name(&self) -> String {
        self.path.display().to_string()
    }
}

#[cfg(unix)]
fn mode(path: &Path) -> Option<u32> {
    use std::os::unix::fs::PermissionsExt;
    Some(std::fs::metadata(path).ok()?.permissions().mode() & 0o7777)
}

#[cfg(not(unix))]
fn mode(_: &Path) -> Option<u32> {
    None
}
