//! Writes down the TLS secrets of connections, so that recorded traffic can be decrypted.

use std::fmt;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use tokio::runtime::Handle;

use super::hex;
use crate::util::sync::Mutex;
use crate::util::tasks::run_unlocked;

/// Receives the TLS secrets of a node's connections, for
/// [`ConfigBuilder::key_log`](crate::ConfigBuilder::key_log).
///
/// Use it for debugging with Wireshark, not in production: anyone who has the secrets and the captured packets can read
/// everything that the connections carried.
#[derive(Clone)]
pub struct KeyLog(Arc<dyn Fn(&str) + Send + Sync>);

impl KeyLog {
    /// Calls `line` with each line of the key log, in NSS's format and without a line feed. `line` runs in a
    /// task of the node's runtime, so it must not block for long.
    pub fn new(line: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let line = Arc::new(line);
        // rustls logs under quinn's lock.
        Self(Arc::new(move |text| match Handle::try_current() {
            Ok(runtime) => {
                let (line, text) = (Arc::clone(&line), text.to_owned());
                run_unlocked(&runtime, move || line(&text));
            }
            Err(_) => line(text),
        }))
    }

    /// Appends the secrets to a file. If the file does not exist, it is created so that only its owner can read
    /// it (on Unix). A line that cannot be written is left out, and the node logs a warning.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn to_file(path: impl AsRef<Path>) -> std::io::Result<Self> {
        let mut options = OpenOptions::new();
        options.append(true).create(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = Mutex::new(options.open(path)?);
        Ok(Self::new(move |line| {
            // Write a line with one call, so that processes that share the file do not mix their lines.
            let written = file.lock().write_all(format!("{line}\n").as_bytes());
            if let Err(error) = written {
                tracing::warn!(%error, "the key log cannot be written");
            }
        }))
    }

    pub(crate) fn for_rustls(&self) -> Arc<dyn rustls::KeyLog> {
        Arc::new(self.clone())
    }
}

impl fmt::Debug for KeyLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyLog")
    }
}

// Hidden, because it ties its user to the version of rustls.
#[doc(hidden)]
impl rustls::KeyLog for KeyLog {
    fn log(&self, label: &str, client_random: &[u8], secret: &[u8]) {
        (self.0)(&format!("{label} {} {}", hex(client_random), hex(secret)));
    }
}
