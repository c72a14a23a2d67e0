//! Creates a qlog file for each connection. quinn writes the content.

mod records;

use std::fs::File;
use std::io::BufWriter;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use quinn::{QlogConfig, QlogStream};

use crate::config::{Config, QlogSettings};
use crate::error::BindError;
use records::{Allowance, FILE, Records};

/// Creates the qlog files of a node.
pub(super) struct Qlog {
    settings: QlogSettings,
    folder: PathBuf,
    /// The port of the node's socket, which is part of every file name.
    port: u16,
    files: AtomicU64,
    allowance: Arc<Allowance>,
    /// Whether a file could not be created. Only the first failure is logged.
    failed: AtomicBool,
}

impl Qlog {
    /// Creates the folder. `None` if the configuration asks for no qlog files.
    pub(super) fn open(config: &Config, port: u16) -> Result<Option<Self>, BindError> {
        let settings = config.qlog.clone();
        let Some(folder) = settings.folder.clone() else { return Ok(None) };
        std::fs::create_dir_all(&folder).map_err(|error| BindError::qlog(folder.clone(), error))?;
        Ok(Some(Self {
            allowance: Allowance::new(settings.in_all),
            settings,
            folder,
            port,
            files: AtomicU64::new(0),
            failed: AtomicBool::new(false),
        }))
    }

    /// Opens the qlog file of a connection with `peer`.
    pub(super) fn stream(&self, role: &str, peer: &str) -> Option<QlogStream> {
        let paid = FILE.min(self.settings.per_connection);
        if !self.allowance.take(paid) {
            return None;
        }
        let name = self.name(role, peer);
        let file = match File::create_new(self.folder.join(&name)) {
            Ok(file) => BufWriter::new(file),
            Err(error) => {
                self.allowance.give_back(paid);
                if !self.failed.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, name, "a qlog file cannot be created");
                }
                return None;
            }
        };
        let allowance = Arc::clone(&self.allowance);
        let records = Records::new(file, self.settings.per_connection, paid, allowance);
        let mut qlog = QlogConfig::default();
        qlog.writer(Box::new(records)).title(Some(name));
        qlog.into_stream()
    }

    /// A unique file name. Names sort by time.
    fn name(&self, role: &str, peer: &str) -> String {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let n = self.files.fetch_add(1, Ordering::Relaxed);
        let safe = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
        let peer: String = peer.chars().map(safe).take(100).collect();
        format!("{}-{}-{n}-{role}-{peer}.sqlog", since.as_millis(), self.port)
    }
}
