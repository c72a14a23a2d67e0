//! A faulty phase between two nodes as plain data, and how a seed draws one.
//!
//! As in `generate`, each seed uses few kinds and endings, but in large numbers.

use std::fmt;
use std::time::Duration;

use kit::Random;

use super::script::{Exit, LEAVES, NO_ITEMS, Reads, ReceiverFate, Script, SenderFate, Side};
use crate::program::{Items, Kind, NodeId};
use crate::{KIB, MIB, MS, SECOND};

/// The kinds with two handles on each side have the most endings, so they are listed twice.
const KINDS: [Kind; 10] = {
    use Kind::*;
    [
        Feed,
        Upload,
        Duplex,
        Duplex,
        ByteStream,
        ByteStream,
        GrpcDownload,
        GrpcUpload,
        GrpcDuplex,
        GrpcDuplex,
    ]
};

/// These fit a stream's initial flow-control window, so they arrive even if nobody reads them.
const SMALL_ITEMS: [Items; 3] =
    [NO_ITEMS, Items { count: 1, len: 100 }, Items { count: 3, len: 3 * KIB }];
const LARGE_ITEMS: [Items; 3] = [
    Items { count: 1, len: 200 * KIB },
    Items { count: 20, len: 20 * KIB },
    Items { count: 4, len: MIB },
];
/// What a load sends at most in each direction, to bound its CPU time and its unread items.
const LOAD_BYTES: usize = 8 * MIB;

/// The calls begin when the first streams are open.
pub(super) const CALLS_START: Duration = Duration::from_millis(300);
/// No connection survives a partition that is so long.
const LONG_OUTAGE: Duration = Duration::from_secs(90);

#[derive(Debug, Clone)]
pub(crate) struct Phase {
    pub(super) client: NodeId,
    pub(super) server: NodeId,
    pub(super) loads: Vec<Load>,
    pub(super) calls: Calls,
    pub(super) outage: Option<Outage>,
}

/// The client runs so many tasks, each of which opens `rounds` streams one after another.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) script: Script,
    pub(super) tasks: usize,
    pub(super) rounds: usize,
    /// Only the end of the connection may end these streams, so the client opens none after the outage has begun.
    pub(super) stops_at_outage: bool,
}

/// Concurrent calls of the client.
#[derive(Debug, Clone, Copy)]
pub(super) struct Calls {
    pub(super) count: usize,
    /// Whether the same calls also run before the phase, which raises the congestion window and the credit.
    pub(super) warm_up: bool,
    pub(super) request_bytes: usize,
    pub(super) response_bytes: usize,
    pub(super) within: Duration,
    /// After so long, the application drops a call.
    pub(super) timeout: Duration,
    pub(super) exit: Exit,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Outage {
    pub(super) fault: Fault,
    pub(super) start: Duration,
    /// Until the restart, or until the partition heals.
    pub(super) lasts: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    Crash(NodeId),
    Partition,
}

impl Phase {
    /// It uses the nodes 0 and 1, whose connection every program needs.
    pub(crate) fn draw(seed: u64) -> Self {
        // The program of this seed draws from the same sequence, and should not be correlated.
        let random = &mut Random::new(!seed);
        let (client, server) = random.pick(&[(1, 0), (1, 0), (0, 1)]);
        let faults =
            [Fault::Crash(client), Fault::Crash(client), Fault::Crash(server), Fault::Partition];
        let outage = random.chance(0.7).then(|| Outage {
            fault: random.pick(&faults),
            start: CALLS_START + MS(random.pick(&[5, 50, 100, 300])),
            lasts: random.pick(&[MS(100), 3 * SECOND, LONG_OUTAGE]),
        });
        let disconnects =
            outage.is_some_and(|one| one.fault != Fault::Partition || one.lasts == LONG_OUTAGE);
        let loads = (0..random.pick(&[1, 1, 2])).map(|_| draw_load(random, disconnects)).collect();
        Self { client, server, loads, calls: draw_calls(random), outage }
    }

    pub(super) fn scripts(&self) -> Vec<Script> {
        self.loads.iter().map(|load| load.script).collect()
    }
}

fn draw_calls(random: &mut Random) -> Calls {
    let large = 200 * KIB;
    let (request_bytes, response_bytes) = random.pick(&[(0, large), (0, large), (large, 0)]);
    let limits = [MS(100), 10 * SECOND, 10 * SECOND, 60 * SECOND];
    Calls {
        count: random.pick(&[0, 10, 100, 100, 100]),
        warm_up: random.chance(0.7),
        request_bytes,
        response_bytes,
        within: random.pick(&limits),
        timeout: random.pick(&limits),
        // Only a handler that returns makes a large response.
        exit: if random.chance(0.5) { Exit::Returns } else { draw_exit(random) },
    }
}

fn draw_exit(random: &mut Random) -> Exit {
    random.pick(&[Exit::Returns, Exit::Returns, Exit::Returns, Exit::Fails, Exit::Panics])
}

fn draw_load(random: &mut Random, disconnects: bool) -> Load {
    let stops_at_outage = disconnects && random.chance(0.6);
    let (tasks, rounds) = if stops_at_outage {
        (random.pick(&[1, 12, 200]), 1)
    } else {
        random.pick(&[(1, 700), (1, 700), (12, 60), (200, 1), (3, 5)])
    };
    let kind = random.pick(&KINDS);
    loop {
        let script = draw_script(random, kind, LOAD_BYTES / (tasks * rounds));
        let Script { caller, handler, .. } = script;
        if stops_at_outage || (direction_ends(caller, handler) && direction_ends(handler, caller)) {
            return Load { script, tasks, rounds, stops_at_outage };
        }
    }
}

/// Whether the direction `from` one side `to` the other ends while the connection lives.
fn direction_ends(from: Side, to: Side) -> bool {
    // A timeout may stop a receiver that means to read to the end.
    to.receiver == ReceiverFate::Dropped
        || (from.sender != SenderFate::Kept && SMALL_ITEMS.contains(&from.sends))
}

fn draw_script(random: &mut Random, kind: Kind, max_bytes: usize) -> Script {
    let mut caller = draw_side(random, max_bytes);
    // A handler that leaves at once is common, and leaves the caller alone with the stream.
    let mut handler = if random.chance(0.3) { LEAVES } else { draw_side(random, max_bytes) };
    if !kind.streams_requests() {
        caller = Side { sends: NO_ITEMS, sender: SenderFate::Finished, ..caller };
        handler = Side { reads: Reads::Nothing, receiver: ReceiverFate::Dropped, ..handler };
    }
    if !kind.streams_responses() {
        handler = Side { sends: NO_ITEMS, sender: SenderFate::Finished, ..handler };
        // A typed upload has one handle for both directions.
        let is_kept = kind == Kind::Upload && caller.sender == SenderFate::Kept;
        caller.receiver = if is_kept { ReceiverFate::Kept } else { ReceiverFate::Dropped };
        caller.reads = if is_kept { Reads::Nothing } else { Reads::ToEnd };
    }
    let has_deadline = kind != Kind::ByteStream && random.chance(0.25);
    let within = has_deadline.then(|| MS(random.pick(&[5, 100, 2000])));
    Script { kind, caller, handler, exit: draw_exit(random), within }
}

fn draw_side(random: &mut Random, max_bytes: usize) -> Side {
    use SenderFate::{Dropped, Finished, FinishedAndKept, Kept};
    let large = random.pick(&LARGE_ITEMS);
    let is_large = large.bytes() <= max_bytes && random.chance(0.7);
    Side {
        sends: if is_large { large } else { random.pick(&SMALL_ITEMS) },
        sender: random.pick(&[Dropped, Finished, FinishedAndKept, Kept, Kept]),
        reads: random.pick(&[Reads::Nothing, Reads::OneItem, Reads::ToEnd, Reads::ToEnd]),
        receiver: random.pick(&[ReceiverFate::Dropped, ReceiverFate::Kept]),
        timeout: MS(random.pick(&[5, 200, 200, 1000])),
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, server, loads, calls, outage } = self;
        writeln!(
            f,
            "  node {client} is the client of node {server}, with {outage:?}\n  {calls:?}"
        )?;
        for Load { script, tasks, rounds, stops_at_outage } in loads {
            let until = if *stops_at_outage { " before the outage" } else { "" };
            writeln!(f, "  {tasks} tasks open {rounds} streams each{until}: {script}")?;
        }
        Ok(())
    }
}
