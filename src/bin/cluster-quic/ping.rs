//! The command `ping`: connects to a node step by step, and explains which step failed.
//!
//! First `probe` sends a QUIC packet that opens no connection. It shows whether anything answers, and how fast.
//! Then the library connects as a temporary node, so a failure is reported just as a real node would report it.
//! The pinged node sees a peer that connects and shuts down. If one side refuses the other's certificate, `peek`
//! fetches the pinged node's certificate to describe it.
//!
//! Over UDP the RTT is that of QUIC version negotiation packets, so it covers the network and the socket but not the lanes. The node logs
//! the connection of `peek` as a refusal. In the output of `--json`, `cipher_suite` and `key_exchange` show what `ping` offers first. A
//! node with its own crypto provider may have chosen others.

mod hint;
mod outcome;
mod peek;
mod probe;

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use clap::Args;
use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Carrier;
use cluster_quic::options::Tcp;
use cluster_quic::{ClusterTransport, Identity, Peer};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::certificate::Description;
use crate::failure::Failure;
use crate::identity::{IdentityArgs, between, duration};
use crate::report::Line;
use crate::stop::Stop;
use crate::target::Target;
use crate::visitor::{self, CarrierArgs, failed};
use hint::{Known, explain};
use outcome::{Outcome, Probes};
use probe::Answer;

/// How long the first probe waits at most. The library dials even without an answer, because a packet filter may
/// drop the probe and still let a connection through.
const PROBE: Duration = Duration::from_secs(2);

/// How long saying goodbye may take.
const LEAVE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Ping {
    /// The node: HOST:PORT, or akka.quic://SYSTEM@HOST:PORT as it advertises itself
    #[arg(value_name = "ADDRESS")]
    target: Target,

    #[command(flatten)]
    identity: IdentityArgs,

    /// Number of RTT probes
    #[arg(long, short = 'c', value_name = "N", default_value_t = 5,
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    count: u32,

    /// Time between probes
    #[arg(long, short = 'i', value_name = "TIME", default_value = "200ms", value_parser = duration)]
    interval: Duration,

    /// How long each step may take: 5s, 250ms
    #[arg(long, short = 't', value_name = "TIME", default_value = "5s",
          value_parser = between("10ms", "10m"))]
    timeout: Duration,

    /// The cluster name [default: the system name]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,

    #[command(flatten)]
    carrier: CarrierArgs,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

const AFTER_HELP: &str = "\
The steps: name (DNS resolution), QUIC (something answers on the UDP port), TLS (whose \
certificate), greeting (the hello exchange: cluster and incarnation), lanes. Then the round-trip time of \
probes that open no connection, and what was negotiated.

The pinged node sees a peer with a name of this certificate, a system name that begins with cli- and the port 1. It connects and shuts down. Nothing is sent to its actors.

Examples:
  cluster-quic ping akka.quic://demo@127.0.0.1:4400
  cluster-quic ping akka.quic://demo@node-a.lan:4400 --certs certs --as node-b
  cluster-quic ping akka.quic://demo@node-a.lan:4400 --json -c 1 -t 2s

Exit codes: 0 connected, 1 failed (the last line says why), 2 usage.";

pub(crate) fn run(mut ping: Ping) -> Result<(), Failure> {
    crate::block_on(async {
        let settings = ping.identity.settings()?;
        let identity = ping.identity.load()?;
        visitor::locate(
            &mut ping.target,
            &mut ping.cluster,
            &mut ping.carrier,
            (&identity, &settings),
            ping.timeout.min(PROBE),
        )
        .await?;
        ping.run().await
    })
}

impl Ping {
    async fn run(&self) -> Result<(), Failure> {
        let identity = self.identity.load()?;
        identity.warnings().iter().for_each(|warning| crate::say(warning));
        let ours =
            Description::of(cluster_quic::cli_support::certificate(&identity), SystemTime::now());
        let ours = ours.map_err(Failure::wrong)?;
        let mut outcome = Outcome::new(self.target.address(), self.json);
        outcome.begin(&ours)?;
        self.steps(&identity, &ours, &mut outcome).await?;
        outcome.end()
    }

    /// Runs the steps in order, and stops at the first one that fails.
    async fn steps(
        &self,
        identity: &Identity,
        ours: &Description,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        // Do this before the first time limit starts: the first random number of a process takes a tenth of a
        // second, and seconds on a busy machine.
        let _ = aws_lc_rs::rand::fill(&mut [0]);
        let Some(addresses) = self.resolve(outcome).await? else { return Ok(()) };
        // Leave out what cannot be reached: the host may have IPv6 addresses although this machine has no IPv6.
        let (answered, tried) = match self.ask(&addresses, outcome).await? {
            Asked::Answered(to) => (Some(to), vec![to]),
            Asked::Nothing(silent) => (None, silent),
            Asked::Refused => return Ok(()),
        };
        let node = self.node(identity, &tried)?;
        let mut stop = Stop::new();
        let associated = tokio::select! {
            associated = self.associate(&node, ours, &addresses, answered, outcome) => associated,
            _ = stop.wait() => {
                self.settle(&node).await;
                outcome.interrupted = true;
                Ok(None)
            }
        };
        let result = match associated {
            Ok(Some((peer, to))) => self.measure(&peer, to, &mut stop, outcome).await,
            other => other.map(drop),
        };
        // Say goodbye to the node in any case.
        node.shutdown(LEAVE).await;
        result
    }

    async fn resolve(&self, outcome: &mut Outcome) -> Result<Option<Vec<SocketAddr>>, Failure> {
        let addresses = match self.carrier.resolve(self.target.address(), self.timeout).await {
            Ok(addresses) => addresses,
            Err(text) => {
                outcome.line(Line::wrong("name", text).hint(hint::NO_NAME))?;
                return Ok(None);
            }
        };
        outcome.resolved = addresses.iter().map(ToString::to_string).collect();
        let host = self.target.address().host();
        let port = self.target.address().port();
        let text = if let Some(via) = addresses.iter().find(|to| to.port() != port) {
            format!("{host}:{port} is reached through {via}")
        } else if host.parse::<std::net::IpAddr>().is_ok() {
            format!("{host} is an IP address")
        } else {
            let ips: Vec<_> = addresses.iter().map(|to| to.ip().to_string()).collect();
            format!("{host} resolves to {}", ips.join(", "))
        };
        outcome.line(Line::good("name", text))?;
        Ok(Some(addresses))
    }

    /// Asks all addresses at once whether they speak QUIC.
    async fn ask(&self, addresses: &[SocketAddr], outcome: &mut Outcome) -> Result<Asked, Failure> {
        if self.carrier.tcp() == Tcp::Only {
            return Ok(Asked::Nothing(addresses.into()));
        }
        let limit = self.timeout.min(PROBE);
        let mut probes = JoinSet::new();
        for &to in addresses {
            probes.spawn(async move { (to, probe::ask(to, limit).await) });
        }
        let mut failed = Vec::new();
        while let Some(answer) = probes.join_next().await {
            match answer.map_err(Failure::wrong)? {
                (to, Answer::Quic { rtt, versions }) => {
                    outcome.versions = versions;
                    let text = format!("{to} responded after {}", outcome::ms(rtt));
                    outcome.answered = Some(to.to_string());
                    outcome.line(Line::good("QUIC", text))?;
                    return Ok(Asked::Answered(to));
                }
                other => failed.push(other),
            }
        }
        let silent = failed.iter().filter(|(_, answer)| matches!(answer, Answer::Silence));
        let silent: Vec<_> = silent.map(|(to, _)| *to).collect();
        if !silent.is_empty() {
            let text = format!("{} to a probe; dialling anyway", hint::no_answer(limit));
            outcome.line(Line::note("QUIC", text))?;
            return Ok(Asked::Nothing(silent));
        }
        let unreachable = failed.iter().all(|(_, answer)| matches!(answer, Answer::Unreachable(_)));
        let each = failed.iter().map(|(to, answer)| match answer {
            Answer::Unreachable(error) => format!("{to} cannot be reached: {error}"),
            _ => format!("{to}: port unreachable (ICMP)"),
        });
        let text = each.collect::<Vec<_>>().join("\n");
        if self.carrier.tcp() == Tcp::Fallback {
            outcome.line(Line::note("QUIC", text))?;
            return Ok(Asked::Nothing(addresses.into()));
        }
        outcome.line(Line::wrong("QUIC", text).hint(match unreachable {
            true => hint::UNREACHABLE,
            false => hint::PORT_UNREACHABLE,
        }))?;
        Ok(Asked::Refused)
    }

    /// Makes the temporary node, with a host name that its certificate covers.
    fn node(
        &self,
        identity: &Identity,
        addresses: &[SocketAddr],
    ) -> Result<ClusterTransport, Failure> {
        let system = self.target.address().system();
        let config = self
            .carrier
            .visitor(identity, &self.identity.settings()?, addresses, "ping")
            .cluster(self.cluster.as_deref().unwrap_or(system))
            .dial_timeout(self.timeout)
            .build()
            .map_err(Failure::usage)?;
        ClusterTransport::bind(config, identity).map_err(Failure::wrong)
    }

    async fn associate(
        &self,
        node: &ClusterTransport,
        ours: &Description,
        addresses: &[SocketAddr],
        answered: Option<SocketAddr>,
        outcome: &mut Outcome,
    ) -> Result<Option<(Peer, SocketAddr)>, Failure> {
        let mut events = node.events();
        let peer = node.peer(self.target.address()).map_err(Failure::wrong)?;
        let error = tokio::select! {
            connected = peer.connect() => connected.err().map(|error| AssociationError::Refused(error.to_string())),
            error = failed(&mut events) => Some(error),
        };
        // The connection may have ended already.
        let error = match (error, peer.connection()) {
            (None, Some(shown)) => {
                let stats = peer.stats();
                outcome.associated(&shown, stats.incarnation, node.address())?;
                return Ok(answered.or(shown.remote).map(|to| (peer, to)));
            }
            (None, None) => peer.stats().last_error.unwrap_or(AssociationError::Goodbye),
            (Some(error), _) => error,
        };
        let theirs = match (&error, answered.or(addresses.first().copied())) {
            // That needs UDP.
            (AssociationError::Certificate(_), Some(to)) if self.carrier.tcp() != Tcp::Only => {
                peek::certificate(to, self.target.address().host(), self.timeout).await
            }
            _ => None,
        };
        let theirs = theirs.and_then(|der| Description::of(&der, SystemTime::now()).ok());
        let known = Known {
            address: self.target.address(),
            cluster: self.cluster.as_deref().unwrap_or(self.target.address().system()),
            tcp: self.carrier.tcp(),
            answered: answered.is_some(),
            theirs: theirs.as_ref(),
            ours,
        };
        let line = explain(&error, &known);
        if let Some(theirs) = theirs {
            outcome.shown(theirs, false)?;
        }
        outcome.line(line)?;
        Ok(None)
    }

    /// Waits for a dial that is in flight to end. If the dial was cancelled while the node accepts it, the node
    /// would see a superseded connection in place of a goodbye, and would dial back.
    async fn settle(&self, node: &ClusterTransport) {
        let mut events = node.events();
        let Ok(peer) = node.peer(self.target.address()) else { return };
        let settled = async {
            tokio::select! {
                _ = peer.connect() => {}
                _ = failed(&mut events) => {}
            }
        };
        let _ = timeout(LEAVE, settled).await;
    }

    /// Probes until a signal comes, or until nobody reads the results.
    async fn measure(
        &self,
        peer: &Peer,
        to: SocketAddr,
        stop: &mut Stop,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        let mut probes = Probes::default();
        let mut next = Instant::now();
        // The probes are datagrams.
        let is_udp = peer.stats().link.is_none_or(|link| link.carrier == Carrier::Udp);
        for _ in 0..if is_udp { self.count } else { 0 } {
            if outcome.unread {
                return Ok(());
            }
            let probe = async {
                sleep_until(next).await;
                next = Instant::now() + self.interval;
                probe::ask_once(to, self.timeout.min(PROBE)).await
            };
            tokio::select! {
                answer = probe => probes.add(match answer {
                    Answer::Quic { rtt, .. } => Some(rtt),
                    _ => None,
                }),
                _ = stop.wait() => {
                    outcome.interrupted = true;
                    break;
                }
            }
        }
        outcome.measured(&probes, peer.stats().link.as_ref())?;
        Ok(())
    }
}

enum Asked {
    Answered(SocketAddr),
    /// No answer came from these. The probe may have been dropped, so dial anyway.
    Nothing(Vec<SocketAddr>),
    /// The address cannot be reached. This was reported already.
    Refused,
}
