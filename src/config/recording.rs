//! Settings for recording what connections carry: TLS secrets and qlog files.

#[cfg(feature = "qlog")]
use std::path::PathBuf;

use super::ConfigBuilder;
use crate::identity::KeyLog;

/// The folder for qlog files, if there is one, and their largest size in bytes: of each file, and of all
/// together.
#[cfg(feature = "qlog")]
#[derive(Debug, Clone)]
pub(crate) struct QlogSettings {
    pub(crate) folder: Option<PathBuf>,
    pub(crate) per_connection: u64,
    pub(crate) in_all: u64,
}

#[cfg(feature = "qlog")]
impl Default for QlogSettings {
    fn default() -> Self {
        Self { folder: None, per_connection: 64 * 1024 * 1024, in_all: 1024 * 1024 * 1024 }
    }
}

impl ConfigBuilder {
    /// Writes the TLS secrets of the node's connections to `log`, so that you can decrypt recorded traffic.
    /// Default: off, even if the environment variable `SSLKEYLOGFILE` is set. A node that writes secrets says
    /// so in its log when it starts.
    ///
    /// ```rust,no_run
    /// let keys = cluster_quic::certs::KeyLog::to_file("/var/tmp/keys").unwrap();
    /// let builder = cluster_quic::Config::builder("sys").key_log(keys);
    /// ```
    ///
    /// 1. Before the handshake, start `tcpdump -i any -w cluster.pcap udp port 4400`.
    /// 2. Set Wireshark's TLS preference "(Pre)-Master-Secret log filename" to either side's key file.
    /// 3. Filter by `quic`. `docs/wire.md` describes the streams.
    ///
    /// Delete the key file afterwards, because it decrypts the traffic.
    pub fn key_log(mut self, log: KeyLog) -> Self {
        self.0.key_log = Some(log);
        self
    }

    /// Writes a qlog file for each QUIC connection into `folder`, and makes the folder if necessary. Default:
    /// off. The files are JSON-SEQ, which qvis reads. Their names are `<time in ms>-<own port>-<number>-<client
    /// or server>-<peer>.sqlog`.
    ///
    /// The node writes the files while it sends and receives packets, so a slow disk slows it down. Connections from
    /// unauthenticated clients create files too, and [`qlog_limits`](Self::qlog_limits) bounds the total. The in-process
    /// backend writes no files.
    ///
    /// You can view the files at <https://qvis.quictools.info>, which shows the RTTs 1000 times too small. Keep qlog out of production,
    /// because it writes about 400 bytes per packet. The node never deletes a file.
    #[cfg(feature = "qlog")]
    pub fn qlog(mut self, folder: impl Into<PathBuf>) -> Self {
        self.0.qlog.folder = Some(folder.into());
        self
    }

    /// The largest size of one qlog file, and of all qlog files of the node together, in bytes. Default 64 MiB
    /// and 1 GiB. Each file counts as at least 64 KiB. A file ends when one of the limits is reached. Has no
    /// effect without [`qlog`](Self::qlog); the order of the two calls does not matter.
    #[cfg(feature = "qlog")]
    pub fn qlog_limits(mut self, per_connection: u64, in_all: u64) -> Self {
        (self.0.qlog.per_connection, self.0.qlog.in_all) = (per_connection, in_all);
        self
    }
}
