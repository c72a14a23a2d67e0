//! Controls a node's process, by lines of JSON on its standard input and output.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cluster_quic::DevCa;
use kit::process::Process;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::network::Network;

/// How many tasks send large messages together.
pub(crate) const AT_ONCE: usize = 8;

/// The transports that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Ours,
    /// An earlier release of ours, in the benchmark's executable of that release.
    #[serde(rename(serialize = "Ours"))]
    Earlier,
    Tcp,
    Tonic,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Ours, Self::Tcp, Self::Tonic];

    pub(crate) fn has_gossip(self) -> bool {
        matches!(self, Self::Ours | Self::Earlier)
    }
}

/// The first line. The node responds with the address that it listens on.
#[derive(Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) subject: Kind,
    /// The name of the worker thread, for profiles.
    pub(crate) role: String,
    pub(crate) ip: IpAddr,
    pub(crate) packet_cap: Option<u16>,
    pub(crate) over_tcp: bool,
    pub(crate) credentials: Credentials,
}

/// One certificate for all hosts, as PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) chain: String,
    pub(crate) key: String,
    pub(crate) ca: String,
}

impl Credentials {
    pub(crate) fn new(network: &Network) -> Result<Self> {
        let ca = DevCa::new("hosts")?;
        let names: Vec<_> = network.addresses.iter().map(IpAddr::to_string).collect();
        let issued = ca.issue(&names)?;
        Ok(Self { chain: issued.chain, key: issued.key, ca: ca.certificate().into() })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Connects to these nodes.
    Connect(Vec<SocketAddr>),
    /// Starts to flood the connected nodes, until the process ends.
    Flood { sender: u8, load: Flood },
    /// Only on request, because a node with topics takes a slower path for raw tells.
    ServeTyped,
    /// Subscribes to a feed of the connected node, until the process ends.
    Subscribe(Shape),
    /// Calls the connected node. Returns calls per second if they are concurrent, or else seconds per call.
    Calls(Calls, Timing),
    /// Returns a [`Snapshot`](crate::meter::Snapshot).
    Snapshot,
    /// Waits for the gossip that was sent in this period, and returns its delays in milliseconds.
    GossipDelays { senders: usize, sent: Range<Duration> },
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Flood {
    /// With payloads of this size.
    Tells(usize),
    /// The same from [`AT_ONCE`] tasks.
    TellsAtOnce(usize),
    Stream,
    Topic(Shape),
    /// The receiver [subscribes](Request::Subscribe).
    Feed(Shape),
}

/// What a typed message carries beside its number.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Shape {
    /// A struct of two strings and two numbers.
    Small,
    /// So many random bytes in a plain `Vec<u8>`.
    Vec(usize),
    /// The same with `serde_bytes`.
    SerdeBytes(usize),
    /// A list of 100 small structs.
    List,
}

/// How typed messages travel.
#[derive(Clone, Copy)]
pub(crate) enum Api {
    Topic,
    Feed,
    Method(Timing),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Calls {
    /// Small requests, with a pause before each.
    Idle,
    /// Requests of this size, back to back.
    Serial(usize),
    /// Small requests from so many tasks.
    Concurrent(usize),
    /// Requests of this size from [`AT_ONCE`] tasks.
    AtOnce(usize),
    /// Typed requests from 64 tasks.
    Method(Shape),
    /// One request of this size, right after the handshake.
    First(usize),
}

impl Calls {
    pub(crate) fn are_concurrent(self) -> bool {
        !matches!(self, Self::Idle | Self::Serial(_) | Self::First(_))
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Timing {
    pub(crate) warm_up: Duration,
    pub(crate) measure: Duration,
}

/// Kills the node when dropped.
pub(crate) struct NodeProcess {
    _process: Process,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl NodeProcess {
    pub(crate) fn spawn(network: &Network, host: usize) -> Result<Self> {
        Self::spawn_as("node", network, host)
    }

    pub(crate) fn spawn_as(mode: &str, network: &Network, host: usize) -> Result<Self> {
        Self::spawn_from(&std::env::current_exe()?, mode, network, host)
    }

    pub(crate) fn spawn_from(
        executable: &Path,
        mode: &str,
        network: &Network,
        host: usize,
    ) -> Result<Self> {
        let mut command = Command::new(executable);
        command.arg(mode).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = network.spawn(host, &mut command)?;
        let input = process.0.stdin.take().context("no standard input")?;
        let output = BufReader::new(process.0.stdout.take().context("no standard output")?);
        Ok(Self { _process: process, input, output })
    }

    pub(crate) fn request<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> Result<T> {
        self.input.write_all((serde_json::to_string(request)? + "\n").as_bytes())?;
        let mut line = String::new();
        ensure!(self.output.read_line(&mut line)? > 0, "a node has exited");
        serde_json::from_str::<Result<T, String>>(&line)?.map_err(|error| anyhow!(error))
    }
}
