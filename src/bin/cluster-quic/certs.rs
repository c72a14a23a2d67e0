//! The command `certs`: makes development certificates, and shows and checks any certificates.

mod check;
mod contents;
mod crl;
mod make;
mod show;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::failure::Failure;
use crate::identity::{CERTS, IdentityArgs};

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Certs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a development CA in a directory
    Init(Init),
    /// Issue a certificate for host names and IP addresses, signed by that CA
    Issue(Issue),
    /// Print the contents of certificates and CRLs
    Show(Show),
    /// Check that a node can work with a certificate, its key and a CA bundle
    Check(Check),
}

const EXAMPLES: &str = "\
Examples:
  cluster-quic certs init
  cluster-quic certs issue localhost 127.0.0.1 ::1
  cluster-quic certs issue --as node-a node-a.lan 192.0.2.7
  cluster-quic certs show certs/node-a.pem
  cluster-quic certs check --as node-a --name node-a.lan

Exit codes: 0 success, 1 failure, 2 usage.";

#[derive(Debug, Args)]
#[command(after_help = "\
The directory gets ca.pem, the CA bundle of every node, and ca-key.pem, with which certificates are \
issued: whoever has it can join the cluster as any node. For development only.

Examples:
  cluster-quic certs init
  cluster-quic certs init --certs /tmp/demo --name demo

Exit codes: 0 created, 1 a CA exists or it cannot be written, 2 usage.")]
struct Init {
    /// The directory; created if missing
    #[arg(long, value_name = "DIR", default_value = CERTS)]
    certs: PathBuf,

    /// The CA's display name
    #[arg(long, default_value = "cluster-quic")]
    name: String,

    /// Replace an existing CA; the new one does not trust its certificates
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Writes NAME.pem and NAME-key.pem, which a node needs together with ca.pem. The first host \
names the files, unless --as does. A certificate is valid for 30 days; issue it again with --force.

Examples:
  cluster-quic certs issue localhost 127.0.0.1 ::1
  cluster-quic certs issue --as node-a node-a.lan 192.0.2.7

Exit codes: 0 issued, 1 it exists, there is no CA, or it cannot be written, 2 usage.")]
struct Issue {
    /// Host names and IP addresses under which other nodes dial this one
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,

    /// The CA's directory
    #[arg(long, value_name = "DIR", default_value = CERTS)]
    certs: PathBuf,

    /// The base name of the files, without .pem
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,

    /// Replace an existing certificate and key
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-quic certs show certs/node-a.pem certs/ca.pem
  cluster-quic certs show --json certs/node-a.pem

Exit codes: 0 shown, 1 a file cannot be read or holds no certificate or CRL, 2 usage.")]
struct Show {
    /// PEM files, or CRLs in DER
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,

    /// Print JSON: a list of files, each with its certificates and CRLs
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Loads the files as a node does, and runs the handshake between two such nodes in memory. A restriction that has no effect fails the check too, such as an unreadable part or a CRL of no CA. With \
--config it also checks the settings, the advertised host and the entries of `allow`.

Examples:
  cluster-quic certs check --as node-a --name node-a.lan
  cluster-quic certs check --cert node.pem --key node-key.pem --ca ca.pem

Exit codes: 0 all checks passed, 1 a check failed, 2 usage.")]
struct Check {
    #[command(flatten)]
    identity: IdentityArgs,

    /// A host that the certificate must cover; may be repeated
    #[arg(long = "name", value_name = "HOST")]
    names: Vec<String>,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(certs: &Certs) -> Result<(), Failure> {
    match &certs.command {
        Command::Init(init) => make::init(&init.certs, &init.name, init.force),
        Command::Issue(issue) => {
            make::issue(&issue.certs, issue.name.as_deref(), &issue.hosts, issue.force)
        }
        Command::Show(show) => show::run(&show.files, show.json),
        Command::Check(Check { identity, names, json }) => match identity.secret()? {
            Some(secret) => {
                let settings = identity.settings()?;
                check::run_with_secret(
                    &secret,
                    identity.file_with_secret(&settings),
                    &settings,
                    *json,
                )
            }
            None => check::run(&identity.files()?, &identity.settings()?, names, *json),
        },
    }
}
