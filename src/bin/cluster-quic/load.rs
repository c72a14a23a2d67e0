//! The command `load`: sends tells to a node, and measures how fast its gossip is meanwhile.
//!
//! `run` controls everything. `sender` sends the tells, `meter` measures gossip, `progress` shows the progress bar,
//! and `outcome` prints the results.

mod meter;
mod outcome;
mod progress;
mod run;
mod sender;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::GossipPdu;
use clap::Args;
use cluster_quic::errors::BindError;
use cluster_quic::observability::Events;
use cluster_quic::raw::{MAX_FRAME, RemoteTellRef, gossip_inbox};
use cluster_quic::{Address, ClusterTransport, Event, Identity, Peer};
use tokio::time::timeout;

use crate::failure::{Failure, verdict};
use crate::identity::{IdentityArgs, between, duration, duration_or_zero};
use crate::stop::Stop;
use crate::target::Target;
use crate::visitor::{self, CarrierArgs};
use meter::Meter;
use outcome::{Ending, Outcome};
use progress::Progress;
use run::Run;
use sender::Plan;

/// How long ending may take, also after an interruption.
const LEAVE: Duration = Duration::from_secs(5);

/// The largest payload. It leaves room for the path and the other fields of a frame.
const MAX_SIZE: u64 = MAX_FRAME as u64 - 1024;

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct LoadArgs {
    /// The node: HOST:PORT, or akka.quic://SYSTEM@HOST:PORT as it advertises itself
    #[arg(value_name = "ADDRESS")]
    target: Target,

    /// Payload bytes per tell; k and KiB are 1024, kB is 1000
    #[arg(long, short = 's', value_name = "BYTES", default_value = "1k", value_parser = size)]
    size: u64,

    /// Tells per second [default: unlimited]
    #[arg(long, short = 'r', value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    rate: Option<u64>,

    /// How long to send [default: 10s, if there is no --count]
    #[arg(long = "for", short = 'd', value_name = "TIME", value_parser = duration)]
    time: Option<Duration>,

    /// How many tells to send
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,

    /// How many target paths to send to: /user/load/0, /user/load/1, ... They spread over the lanes
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    targets: u16,

    /// How long to measure idle gossip latency first, as a baseline
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration_or_zero)]
    idle: Duration,

    /// Do not measure gossip: for a node whose gossip is not atomr's, which cannot decode the probes
    #[arg(long)]
    no_gossip: bool,

    /// How long to wait for the node: to connect, to reconnect, and for any
    /// tell to be acknowledged
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = between("10ms", "1440m"))]
    patience: Duration,

    /// The cluster name [default: the system name]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,

    #[command(flatten)]
    carrier: CarrierArgs,

    /// Print the results as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    identity: IdentityArgs,
}

const AFTER_HELP: &str = "\
The tells wait for capacity in their lanes (backpressure), and at the end for their acknowledgements: \
each says that the node's sink has returned. `cluster-quic node` counts them; an application's node \
treats them as tells to unknown actors. The sender is not a member of the cluster.

Gossip latency is a round trip through the node's atomr daemon, on the gossip lane of the same \
connection.

Ctrl-C stops early and prints the results so far; a second one exits immediately.

Examples:
  cluster-quic load akka.quic://demo@127.0.0.1:4400
  cluster-quic load akka.quic://demo@node-a.lan:4400 -s 64k -r 1000 -d 1m
  cluster-quic load akka.quic://demo@node-a.lan:4400 --count 100000 --json

Exit codes: 0 every tell was acknowledged, 1 the node was not reached or tells were lost, 2 usage.";

fn size(text: &str) -> Result<u64, String> {
    let bytes = Some(cluster_quic::cli_support::size(text)?).filter(|bytes| *bytes <= MAX_SIZE);
    bytes.ok_or_else(|| format!("a tell's payload is limited to {MAX_SIZE} bytes"))
}

pub(crate) fn run(mut args: LoadArgs) -> Result<(), Failure> {
    crate::block_on(async {
        let (settings, identity) = (args.identity.settings()?, args.identity.load()?);
        visitor::locate(
            &mut args.target,
            &mut args.cluster,
            &mut args.carrier,
            (&identity, &settings),
            args.patience,
        )
        .await?;
        load(&args).await
    })
}

async fn load(args: &LoadArgs) -> Result<(), Failure> {
    let identity = args.identity.load()?;
    let mut stop = Stop::new();
    let resolved = tokio::select! {
        resolved = args.carrier.resolve(args.target.address(), args.patience) => resolved,
        name = stop.wait() => Err(interrupted(name)),
    };
    let addresses = match resolved {
        Ok(addresses) => addresses,
        Err(reason) => return Err(not_reached(args, &reason)?),
    };
    let node = args.node(&identity, &addresses)?;
    let (inbox, received) = gossip_inbox::<GossipPdu>(1024);
    let ignore = |_: &Address, _: RemoteTellRef<'_>| {};
    node.start(inbox, Arc::new(ignore)).map_err(Failure::wrong)?;
    let peer = node.peer(args.target.address()).map_err(Failure::wrong)?;
    let mut events = node.events();
    if let Err(reason) = reach(args, &peer, &mut events, &mut stop).await {
        node.shutdown(Duration::ZERO).await;
        return Err(not_reached(args, &reason)?);
    }
    let meter = Meter::new(peer.clone(), node.address().to_string());
    let mut run = Run {
        args,
        peer: &peer,
        events,
        received,
        meter,
        progress: Progress::new(),
        cut: false,
        hurry: false,
    };
    let (ending, took, idle) = run.all(&mut stop).await;
    run.progress.end();
    let deadline = if ending == Ending::Done && !run.hurry { LEAVE } else { Duration::ZERO };
    leave(&node, deadline, &mut stop).await;
    let outcome = Outcome {
        node: args.target.address().to_string(),
        size: args.size,
        targets: args.targets,
        ending,
        took,
        idle_took: idle,
        stats: peer.stats(),
        backlog: run.progress.backlog,
        gossip: (!args.no_gossip).then(|| run.meter.figures(usize::MAX)),
    };
    verdict(outcome.print(args.json), outcome.is_well())
}

/// Shuts the node down within `deadline`, or at once if another signal arrives.
async fn leave(node: &ClusterTransport, deadline: Duration, stop: &mut Stop) {
    tokio::select! {
        _ = node.shutdown(deadline) => {}
        _ = stop.wait() => {
            node.shutdown(Duration::ZERO).await;
        }
    }
}

/// Returns the failure for a node that was not reached. With `--json` it also prints the reason as JSON.
fn not_reached(args: &LoadArgs, reason: &str) -> Result<Failure, Failure> {
    let address = args.target.address();
    if args.json {
        let value = serde_json::json!({ "node": address.to_string(), "error": reason });
        crate::report::json(&mut std::io::stdout(), &value)?;
    }
    Ok(Failure::wrong(format!(
        "cannot connect to {address}: {reason}. For details, run `cluster-quic ping {address}` with \
         the same certificate and cluster options"
    )))
}

/// Connects to the node, or returns the reason why that failed.
async fn reach(
    args: &LoadArgs,
    peer: &Peer,
    events: &mut Events,
    stop: &mut Stop,
) -> Result<(), String> {
    let hopeless = async {
        loop {
            match events.recv().await {
                Some(Event::DialFailed { error, .. }) if error.is_misconfiguration() => {
                    return crate::report::tame(&error.to_string());
                }
                Some(_) => {}
                None => return "the local node has shut down".into(),
            }
        }
    };
    tokio::select! {
        connected = timeout(args.patience, peer.connect()) => match connected {
            Ok(connected) => connected.map_err(|error| error.to_string()),
            Err(_) => Err(match peer.stats().last_error {
                Some(error) => crate::report::tame(&error.to_string()),
                None => format!("no response within {:?}", args.patience),
            }),
        },
        reason = hopeless => Err(reason),
        name = stop.wait() => Err(interrupted(name)),
    }
}

fn interrupted(signal: &str) -> String {
    format!("interrupted ({signal}) while connecting")
}

impl LoadArgs {
    /// Makes the temporary node that sends the load. Its address has a host name that its certificate covers.
    fn node(&self, identity: &Identity, to: &[SocketAddr]) -> Result<ClusterTransport, Failure> {
        let config = self
            .carrier
            .visitor(identity, &self.identity.settings()?, to, "load")
            .cluster(self.cluster.as_deref().unwrap_or(self.target.address().system()))
            .dial_timeout(self.patience.min(Duration::from_secs(5)))
            .retention(self.patience.max(Duration::from_millis(100)))
            .idle_timeout(self.silence())
            .keep_alive(self.silence() / 5);
        let bind = |ip| {
            let config = config.clone().bind(SocketAddr::new(ip, 0)).build()?;
            ClusterTransport::bind(config, identity)
        };
        let node = match bind(visitor::any(to)) {
            // The host may have IPv6 addresses although this machine has no IPv6.
            Err(BindError::Socket { .. }) if to.iter().any(SocketAddr::is_ipv4) => {
                bind(Ipv4Addr::UNSPECIFIED.into())
            }
            node => node,
        };
        node.map_err(|error| match error {
            BindError::Config(error) => Failure::usage(error),
            error => Failure::wrong(error),
        })
    }

    /// How long the node may be silent before the connection is closed.
    fn silence(&self) -> Duration {
        self.patience.clamp(Duration::from_secs(2), Duration::from_secs(10))
    }

    fn plan(&self) -> Plan {
        let time = match (self.time, self.count) {
            (None, None) => Some(Duration::from_secs(10)),
            (time, _) => time,
        };
        Plan {
            size: self.size as usize,
            rate: self.rate,
            time,
            count: self.count,
            targets: self.targets,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_quic::{Config, InProcessNetwork, RecordingSink, RemoteTell};

    /// Runs in simulated time.
    #[tokio::test(start_paused = true)]
    async fn a_signal_ends_the_wait_for_acknowledgements() {
        let network = InProcessNetwork::new();
        let config = Config::builder("sys").retention(Duration::from_hours(1)).build();
        let node = ClusterTransport::in_process(config.unwrap(), &network, "a").unwrap();
        node.start(gossip_inbox::<String>(1).0, RecordingSink::new()).unwrap();
        let nobody = "akka.quic://sys@nobody:1".parse().unwrap();
        node.tell(&nobody, RemoteTell::new("/user/a", "text", [1])).unwrap();
        let (signals, receiver) = tokio::sync::mpsc::unbounded_channel();
        signals.send("SIGINT").unwrap();
        let begin = tokio::time::Instant::now();
        leave(&node, Duration::from_secs(600), &mut Stop::of(receiver)).await;
        assert!(begin.elapsed() < Duration::from_secs(60), "{:?}", begin.elapsed());
        assert_eq!(node.peer_stats(&nobody).unwrap().tells().pending_frames(), 0, "it has ended");
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(size("64"), Ok(64));
        assert_eq!(size("0"), Ok(0));
        assert_eq!(size("4k"), Ok(4096));
        assert_eq!(size("1M"), Ok(1 << 20));
        for wrong in ["", "k", "-1", "1g", "99999M", "99999999999999999999"] {
            assert!(size(wrong).is_err(), "{wrong}");
        }
    }
}
