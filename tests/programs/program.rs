//! A program as plain data: its nodes, their network, and what they send.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::{KIB, MIB};

/// A node's number.
pub(crate) type NodeId = usize;
/// An index into [`Program::handlers`].
pub(crate) type HandlerId = usize;

#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(crate) seed: u64,
    /// Without the bystander, which has the next number.
    pub(crate) nodes: usize,
    pub(crate) network: Network,
    pub(crate) settings: Settings,
    /// How many permits the application's semaphore has on each node.
    pub(crate) permits: usize,
    /// Every node has all of them.
    pub(crate) handlers: Vec<Handler>,
    pub(crate) loads: Vec<Load>,
    pub(crate) probes: Vec<Probe>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Network {
    /// The in-process backend, which has no delay and costs little CPU time for each byte.
    InProcess,
    /// Each pair of nodes has a link of its own.
    Mesh(Link),
    /// The same, but all peers of node 0 except the bystander share one link to it.
    Star(Link),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Link {
    pub(crate) megabits_per_second: usize,
    pub(crate) rtt: Duration,
}

/// `None` is the default.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Settings {
    pub(crate) tell_lanes: Option<u8>,
    pub(crate) total_memory: Option<u64>,
    pub(crate) cubic: bool,
    pub(crate) interceptors: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Call,
    RawCall,
    Tell,
    Gossip,
    Feed,
    Upload,
    Duplex,
    ByteStream,
    GrpcUnary,
    GrpcDownload,
    GrpcUpload,
    GrpcDuplex,
}

/// It reads its whole request, takes its steps, and sends its response.
#[derive(Debug, Clone)]
pub(crate) struct Handler {
    pub(crate) kind: Kind,
    pub(crate) request: Items,
    pub(crate) steps: Vec<Step>,
    pub(crate) response: Items,
}

/// So many messages of `len` bytes each.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Items {
    pub(crate) count: usize,
    pub(crate) len: usize,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Step {
    Sleep(Duration),
    /// Sleeps with a permit of the application's semaphore.
    HoldPermit(Duration),
    /// Sends a request, and waits until that is handled.
    Forward {
        handler: HandlerId,
        to: Hop,
        spawned: bool,
    },
    /// Waits until so many requests have reached `handler`, on all nodes together.
    WaitFor {
        handler: HandlerId,
        requests: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Hop {
    Sender,
    NextNode,
}

/// Each sender runs so many tasks, each of which sends `rounds` requests one after another.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub(crate) handler: HandlerId,
    pub(crate) senders: Range<NodeId>,
    pub(crate) to: Target,
    pub(crate) tasks: usize,
    pub(crate) rounds: usize,
    pub(crate) start: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Target {
    NodeZero,
    NextNode,
}

/// Small requests to node 0, for as long as the loads run. Each is timed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Probe {
    pub(crate) handler: HandlerId,
    pub(crate) from: NodeId,
    /// In bytes, in place of the handler's sizes.
    pub(crate) len: usize,
}

impl Program {
    pub(crate) fn bystander(&self) -> NodeId {
        self.nodes
    }

    pub(crate) fn next_node(&self, node: NodeId) -> NodeId {
        (node + 1) % self.nodes
    }

    pub(crate) fn link(&self) -> Option<Link> {
        match self.network {
            Network::InProcess => None,
            Network::Mesh(link) | Network::Star(link) => Some(link),
        }
    }

    pub(crate) fn rtt(&self) -> Duration {
        self.link().map_or(Duration::ZERO, |link| link.rtt)
    }

    /// Names the link that carries packets `from` one node `to` another, by a pair of nodes that uses it.
    pub(crate) fn route(&self, from: NodeId, to: NodeId) -> (NodeId, NodeId) {
        let is_shared = matches!(self.network, Network::Star(_))
            && from.min(to) == 0
            && from.max(to) != self.bystander();
        if is_shared { (from.min(1), to.min(1)) } else { (from, to) }
    }

    /// A handler, and those to which its requests are forwarded.
    pub(crate) fn chain(&self, first: HandlerId) -> impl Iterator<Item = &Handler> {
        std::iter::successors(Some(&self.handlers[first]), |handler| {
            handler.steps.iter().find_map(|step| match step {
                Step::Forward { handler, .. } => Some(&self.handlers[*handler]),
                _ => None,
            })
        })
    }
}

impl Link {
    pub(crate) fn bytes_per_second(self) -> usize {
        self.megabits_per_second * 125_000
    }
}

impl Kind {
    pub(crate) fn is_one_way(self) -> bool {
        matches!(self, Self::Tell | Self::Gossip)
    }

    pub(crate) fn streams_requests(self) -> bool {
        use Kind::*;
        matches!(self, Upload | Duplex | ByteStream | GrpcUpload | GrpcDuplex)
    }

    pub(crate) fn streams_responses(self) -> bool {
        use Kind::*;
        matches!(self, Feed | Duplex | ByteStream | GrpcDownload | GrpcDuplex)
    }
}

impl Items {
    pub(crate) fn bytes(self) -> usize {
        self.count * self.len
    }
}

impl Load {
    /// How many of its requests are in flight at a time.
    pub(crate) fn concurrency(&self) -> usize {
        self.senders.len() * self.tasks
    }
}

impl fmt::Display for Items {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            0 => return write!(f, "nothing"),
            1 => {}
            count => write!(f, "{count} x ")?,
        }
        match self.len {
            len @ MIB.. => write!(f, "{} MiB", len / MIB),
            len @ KIB.. => write!(f, "{} KiB", len / KIB),
            len => write!(f, "{len} B"),
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, network, settings, permits, .. } = self;
        writeln!(f, "  {nodes} nodes with {permits} permits each, {network:?}\n  {settings:?}")?;
        for (id, Handler { kind, request, steps, response }) in self.handlers.iter().enumerate() {
            writeln!(
                f,
                "  handler {id}: {kind:?} gets {request}, does {steps:?}, returns {response}"
            )?;
        }
        for Load { handler, senders, to, tasks, rounds, start } in &self.loads {
            write!(f, "  at {start:?}, {tasks} tasks on each of the nodes {senders:?} ")?;
            writeln!(f, "send {rounds} requests to handler {handler} of {to:?}")?;
        }
        for Probe { handler, from, len } in &self.probes {
            writeln!(f, "  node {from} probes handler {handler} with {len} B")?;
        }
        Ok(())
    }
}
