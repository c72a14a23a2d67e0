//! The command line of `node`, and checks for settings that cannot work.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use clap::Args;
use cluster_quic::{Config, Settings};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::identity::{IdentityArgs, duration, duration_or_zero};
use crate::target::{SYSTEM, Target};
use crate::visitor::CarrierArgs;

/// How long the lookup of a seed's host name may take when the command line is checked.
const RESOLVE: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct NodeArgs {
    /// Host and UDP port to listen on; an empty host means all IPv4 addresses, 127.0.0.1 this machine only, and port 0 any
    /// port [default: 127.0.0.1:4400, or 127.0.0.1:0 with --join]
    #[arg(long, value_name = "[HOST]:PORT", value_parser = cluster_quic::cli_support::listen)]
    listen: Option<SocketAddr>,

    /// Host name or IPv4 address (and port) that the others reach the node by, if not the one it listens
    /// on; must be in its certificate
    #[arg(long, value_name = "HOST[:PORT]", value_parser = advertised)]
    advertise: Option<(String, Option<u16>)>,

    /// Name of the actor system: the same on all nodes [default: that of --join, or `cluster`]
    #[arg(long, value_name = "NAME")]
    system: Option<String>,

    /// Name of the cluster: the same on all nodes [default: that of the system]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,

    #[command(flatten)]
    carrier: CarrierArgs,

    /// Seeds of the cluster: HOST:PORT or a full address. A name may have many records. Seeds that are not
    /// members are retried; this node is skipped, so all nodes can use the same list
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub(super) join: Vec<Target>,

    /// Mark a member down after it is unreachable for this long, and quarantine it until it restarts.
    /// That takes a majority; 0 for never
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration_or_never)]
    pub(super) down_after: Never,

    /// At shutdown, how long to wait until everything is sent and acknowledged
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration_or_zero)]
    pub(super) drain: Duration,

    /// Print lines instead of the live view; the default if standard output is not a terminal
    #[arg(long)]
    pub(super) plain: bool,

    /// Interval between status lines in plain output
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(super) every: Duration,

    /// Print JSON lines; implies --plain
    #[arg(long)]
    pub(super) json: bool,

    #[command(flatten)]
    pub(super) identity: IdentityArgs,
}

/// A time, or `None` for never. (clap would take a bare `Option` for an option that may be absent.)
#[derive(Debug, Clone, Copy)]
pub(super) struct Never(pub(super) Option<Duration>);

fn duration_or_never(text: &str) -> Result<Never, String> {
    duration_or_zero(text).map(|time| Never(Some(time).filter(|time| !time.is_zero())))
}

/// Parses `HOST` or `HOST:PORT`. Refuses numeric IPv6 addresses, because atomr's daemons cannot read them.
fn advertised(text: &str) -> Result<(String, Option<u16>), String> {
    let text = text.trim();
    if text.starts_with('[') || text.matches(':').count() > 1 {
        return Err(NO_IPV6.into());
    }
    match text.rsplit_once(':') {
        None => Ok((text.to_owned(), None)),
        Some((host, port)) => match port.parse() {
            Ok(port) if port > 0 => Ok((host.to_owned(), Some(port))),
            _ => Err(format!("invalid port `{port}`: expected a number from 1 to 65535")),
        },
    }
}

const NO_IPV6: &str = "atomr's daemons cannot parse numeric IPv6 addresses: advertise a host name \
    that resolves to it, with --advertise";

const AFTER_HELP: &str = "\
A member of an atomr cluster, with a sink that counts tells. On a terminal it shows members, \
connections, lanes and gossip latency; elsewhere it prints lines. It reloads changed certificate and secret files without a restart.

On q, Ctrl-C, SIGTERM or a closed terminal it leaves the cluster and drains. A second request exits immediately.

Examples:
  cluster-quic node --as node-a --system demo
  cluster-quic node --as node-b --join akka.quic://demo@127.0.0.1:4400
  cluster-quic node --system demo --listen 0.0.0.0:4400 --advertise node-a.lan \\
      --join akka.quic://demo@node-b.lan:4400

Exit codes: 0 graceful shutdown, 1 it could not start or tells were lost, 2 usage.";

impl NodeArgs {
    /// Fills the options that were not given from `--config`, and returns its other settings.
    pub(super) fn complete(&mut self) -> Result<Settings, Failure> {
        let mut settings = self.identity.settings()?;
        self.listen = self.listen.or(settings.bind);
        self.system = self.system.take().or(settings.system.take());
        self.advertise =
            self.advertise.take().or(settings.advertise_host.take().map(|host| (host, None)));
        if self.join.is_empty() {
            let seeds = settings.seeds.iter().flatten().map(|seed| seed.parse());
            let failed = |error| Failure::usage(format!("`seeds`: {error}"));
            self.join = seeds.collect::<Result<_, _>>().map_err(failed)?;
        }
        Ok(settings)
    }

    fn listen(&self) -> SocketAddr {
        let port = if self.join.is_empty() { 4400 } else { 0 };
        self.listen.unwrap_or(SocketAddr::from(([127, 0, 0, 1], port)))
    }

    /// Makes the node's configuration.
    ///
    /// # Errors
    /// Usage, if other nodes could not reach the node.
    pub(super) fn config(&self, settings: &Settings) -> Result<Config, Failure> {
        let listen = self.listen();
        if self.advertise.is_none() {
            if listen.ip().is_unspecified() {
                return Err(Failure::usage(format!(
                    "{listen} is a wildcard address: use --advertise to say which of the \
                     certificate's names other nodes should dial"
                )));
            }
            if listen.is_ipv6() {
                return Err(Failure::usage(NO_IPV6));
            }
        }
        let of_seed = self.join.iter().find_map(Target::system).unwrap_or(SYSTEM);
        let mut config = settings.builder(self.system.as_deref().unwrap_or(of_seed)).bind(listen);
        if let Some(cluster) = &self.cluster {
            config = config.cluster(cluster);
        }
        if let Some((host, port)) = &self.advertise {
            config = config.advertise_host(host);
            if let Some(port) = port {
                config = config.advertise_port(*port);
            }
        }
        self.carrier.apply(config).build().map_err(Failure::usage)
    }

    /// Checks that the node can reach its seeds from the address that it listens on.
    ///
    /// # Errors
    /// Usage, if the node listens on this machine only and a seed is on another one.
    pub(super) async fn check_seeds(&self) -> Result<(), Failure> {
        let listen = self.listen();
        if !listen.ip().is_loopback() {
            return Ok(());
        }
        for seed in self.join.iter().map(Target::address) {
            // Ignore failures: the host name may be found later, and otherwise dialling the seed reports it.
            let found = timeout(RESOLVE, lookup_host((seed.host(), seed.port()))).await;
            let Ok(Ok(found)) = found else { continue };
            let found: Vec<_> = found.map(|address| address.ip()).collect();
            if !found.is_empty() && !found.iter().any(|ip| is_this_machine(*ip)) {
                return Err(Failure::usage(format!(
                    "{seed} is on another machine, which cannot be reached from {listen}: pass a \
                     network address of this machine to --listen, or 0.0.0.0 with --advertise"
                )));
            }
        }
        Ok(())
    }
}

/// Whether an IP address belongs to this machine. Only then a socket can be bound to it.
fn is_this_machine(ip: IpAddr) -> bool {
    ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}
