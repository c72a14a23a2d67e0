//! The command `proxy`: serves plain gRPC on loopback, and forwards it to a node.

use std::io::{self, Write};
use std::net::Ipv4Addr;

use clap::Args;
use cluster_quic::tonic::Channel;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::call::Visit;
use crate::failure::Failure;
use crate::stop::Stop;

#[derive(Debug, Args)]
#[command(after_help = "\
The proxy listens only on 127.0.0.1, and asks for no credentials. While it runs, every local user can act with \
its identity. For reflection, the node must serve that of tonic-reflection.

Examples:
  cluster-quic proxy 10.0.0.1:4400 --secret-file cluster.secret
  grpcurl -plaintext 127.0.0.1:50051 list

Exit codes: 0 stopped by a signal, 1 the port is taken, 2 usage, 4 not connected.")]
#[command(mut_arg("timeout", |arg| arg.help("How long to wait for the first connection")))]
pub(crate) struct Proxy {
    /// The local TCP port; 0 takes a free one
    #[arg(long, short = 'p', default_value_t = 50051)]
    port: u16,

    #[command(flatten)]
    visit: Visit,
}

pub(crate) fn run(Proxy { port, visit }: Proxy) -> Result<(), Failure> {
    visit.run(async |node, to, _| {
        let mut stop = Stop::new();
        let failed = |error| Failure::wrong(format!("cannot listen on port {port}: {error}"));
        let incoming = TcpIncoming::bind((Ipv4Addr::LOCALHOST, port).into()).map_err(failed)?;
        writeln!(io::stdout(), "{} forwards gRPC to {to}", incoming.local_addr().map_err(failed)?)?;
        let serving = Server::builder()
            .serve_with_incoming(Channel::new(node, &to), incoming.with_nodelay(Some(true)));
        tokio::select! {
            ended = serving => ended.map_err(Failure::wrong),
            _ = stop.wait() => Ok(()),
        }
    })
}
