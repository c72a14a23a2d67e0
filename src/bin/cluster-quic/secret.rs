//! The command `secret`: makes a cluster secret.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use cluster_quic::ClusterSecret;

use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(after_help = "\
Nodes with the same secret form a cluster, and need no certificate files. Whoever has the secret can join as any \
node. Other commands read it from --secret-file, --config or the environment variable CLUSTER_QUIC_SECRET.

Examples:
  cluster-quic secret --out cluster.secret
  export CLUSTER_QUIC_SECRET=$(cluster-quic secret)

Exit codes: 0 created, 1 the file exists or cannot be written, 2 usage.")]
pub(crate) struct Secret {
    /// Write it to this new file, which only its owner can read, instead of printing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,

    /// Create nothing, but print the CA certificate of the secret in this file, for the bundles of nodes that use certificates
    #[arg(long, value_name = "FILE", conflicts_with = "out")]
    ca_of: Option<PathBuf>,
}

pub(crate) fn run(Secret { out, ca_of }: &Secret) -> Result<(), Failure> {
    if let Some(path) = ca_of {
        let bundle = ClusterSecret::from_file(path).and_then(|secret| secret.ca_bundle());
        return Ok(write!(io::stdout(), "{}", bundle.map_err(Failure::wrong)?)?);
    }
    let secret = ClusterSecret::generate().map_err(Failure::wrong)?;
    let Some(path) = out else { return Ok(writeln!(io::stdout(), "{secret}")?) };
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = options.write(true).create_new(true).open(path).and_then(|mut file| {
        writeln!(file, "{secret}")?;
        file.sync_all()
    });
    written.map_err(|error| Failure::wrong(format!("cannot create {}: {error}", path.display())))
}
