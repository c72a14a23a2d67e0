//! Draws a program from a seed.
//!
//! Each seed uses only a few kinds and sizes, but in large numbers, because an even mix of everything reaches no limit
//! ("Swarm Testing", Groce and others, 2012).

use std::time::Duration;

use kit::Random;

use crate::program::{
    Handler, HandlerId, Hop, Items, Kind, Link, Load, Network, Probe, Program, Settings, Step,
    Target,
};
use crate::{KIB, MIB, MS};

/// Calls and tells are the most common in real programs, so they are listed more than once.
const KINDS: [Kind; 16] = {
    use Kind::*;
    [
        Call,
        Call,
        Call,
        RawCall,
        Tell,
        Tell,
        Gossip,
        Feed,
        Upload,
        Duplex,
        ByteStream,
        GrpcUnary,
        GrpcUnary,
        GrpcDownload,
        GrpcUpload,
        GrpcDuplex,
    ]
};

const SMALL_BYTES: usize = 100;
const SIZES_BYTES: [usize; 9] =
    [SMALL_BYTES, 3 * KIB, 20 * KIB, 100 * KIB, 300 * KIB, MIB, 2 * MIB, 4 * MIB, 8 * MIB];

/// What a program moves at most, to bound its CPU time.
const IN_PROCESS_BYTES: usize = 400 * MIB;
const QUIC_BYTES: usize = 80 * MIB;
const SHORT_BYTES: usize = 16 * MIB;
/// A request counts as at least so many bytes.
const REQUEST_BYTES: usize = 20 * KIB;

/// Gossip is dropped by design if more than `gossip_budget` is queued.
const MAX_GOSSIP_TASKS: usize = 100;

struct Generator {
    random: Random,
    program: Program,
    kinds: [Kind; 2],
    sizes: [usize; 2],
}

pub(crate) fn program(seed: u64) -> Program {
    of_kinds(seed, &KINDS, usize::MAX)
}

/// It moves fewer bytes, for tests that spend their CPU time on something else too.
pub(crate) fn short_program(seed: u64) -> Program {
    of_kinds(seed, &KINDS, SHORT_BYTES)
}

/// It needs nothing but gRPC.
pub(crate) fn grpc_program(seed: u64) -> Program {
    let kinds = [Kind::GrpcUnary, Kind::GrpcDownload, Kind::GrpcUpload, Kind::GrpcDuplex];
    Program { probes: Vec::new(), ..of_kinds(seed, &kinds, usize::MAX) }
}

fn of_kinds(seed: u64, kinds: &[Kind], max_bytes: usize) -> Program {
    let mut random = Random::new(seed);
    let link = Link {
        megabits_per_second: random.pick(&[50, 100, 100, 1000]),
        rtt: MS(random.pick(&[2, 2, 10, 20, 80])),
    };
    let program = Program {
        seed,
        nodes: random.pick(&[2, 2, 3, 5, 10, 20, 30]),
        network: random.pick(&[Network::InProcess, Network::Mesh(link), Network::Star(link)]),
        settings: Settings {
            tell_lanes: random.chance(0.2).then_some(16),
            total_memory: random.pick(&[None, Some(256 << 20), Some(1 << 30)]),
            cubic: random.chance(0.2),
            interceptors: random.chance(0.2),
        },
        permits: random.pick(&[1, 8, 64]),
        handlers: Vec::new(),
        loads: Vec::new(),
        probes: Vec::new(),
    };
    let kinds = [(); 2].map(|()| random.pick(kinds));
    // Most limits count bytes, so one size is large.
    let sizes = [random.pick(&SIZES_BYTES), random.pick(&SIZES_BYTES[5..])];
    Generator { random, program, kinds, sizes }.finish(max_bytes)
}

impl Generator {
    fn finish(mut self, max_bytes: usize) -> Program {
        let loads = self.random.pick(&[1, 1, 2, 2, 3]);
        let bytes = if self.program.link().is_some() { QUIC_BYTES } else { IN_PROCESS_BYTES };
        // The model has no limit, and the library promises to act likewise within a third of its own.
        let total = self.program.settings.total_memory;
        let bytes = total.map_or(bytes, |total| bytes.min(total as usize / 3));
        for _ in 0..loads {
            self.add_load(bytes.min(max_bytes) / loads);
        }
        self.add_wait();
        self.add_probes();
        self.program
    }

    /// Adds a handler whose requests are forwarded up to `hops` times.
    fn add_handler(&mut self, hops: usize) -> HandlerId {
        let kind = self.random.pick(&self.kinds);
        let size = self.random.pick(&self.sizes);
        let (request_len, response_len) = match kind {
            Kind::Gossip => (SMALL_BYTES, 0),
            Kind::Tell => (size, 0),
            _ => self.random.pick(&[(size, SMALL_BYTES), (SMALL_BYTES, size), (size, size)]),
        };
        let request = self.items(request_len, kind.streams_requests());
        let response = self.items(response_len, kind.streams_responses());
        let mut steps = Vec::new();
        // A handler of gossip cannot wait.
        if kind != Kind::Gossip {
            // Tells are handled one after another, so their sleeps add up.
            let sleeps: &[u64] =
                if kind == Kind::Tell { &[1, 20] } else { &[5, 100, 1200, 2000, 8000] };
            if self.random.chance(0.5) {
                steps.push(Step::Sleep(MS(self.random.pick(sleeps))));
            }
            if self.random.chance(0.4) {
                steps.push(Step::HoldPermit(MS(2)));
            }
            if hops > 0 {
                steps.push(Step::Forward {
                    handler: self.add_handler(hops - 1),
                    to: self.random.pick(&[Hop::Sender, Hop::NextNode]),
                    spawned: self.random.chance(0.5),
                });
            }
        }
        self.program.handlers.push(Handler { kind, request, steps, response });
        self.program.handlers.len() - 1
    }

    fn items(&mut self, len: usize, is_stream: bool) -> Items {
        let count = match len {
            0 => 0,
            _ if is_stream => self.random.pick(&[1, 3, 20]).min(8 * MIB / len),
            _ => 1,
        };
        Items { count, len }
    }

    /// Adds a load that moves up to about so many `bytes`.
    fn add_load(&mut self, bytes: usize) {
        let hops = self.random.pick(&[0, 0, 0, 1, 1, 2]);
        let handler = self.add_handler(hops);
        let Self { random, program, .. } = self;
        let cost = |one: &Handler| REQUEST_BYTES.max(one.request.bytes() + one.response.bytes());
        let requests = (bytes / program.chain(handler).map(cost).sum::<usize>()).clamp(1, 4000);
        let (senders, to) = match random.below(3) {
            0 => (1..2, Target::NodeZero),
            1 => (1..program.nodes.min(1 + requests), Target::NodeZero),
            _ => (0..program.nodes.min(requests), Target::NextNode),
        };
        let mut tasks = random.pick(&[1, 12, 40, 200, 3000]).min(requests / senders.len());
        if program.chain(handler).any(|one| one.kind == Kind::Gossip) {
            tasks = tasks.min(MAX_GOSSIP_TASKS / senders.len());
        }
        let rounds = random.pick(&[1, 2, 5]).min(requests / senders.len() / tasks);
        let start = random.pick(&[Duration::ZERO, Duration::ZERO, MS(50), MS(1000)]);
        program.loads.push(Load { handler, senders, to, tasks, rounds, start });
    }

    /// May let the first load's handlers wait for the first round of the last load. If that is the same load, this is a barrier.
    fn add_wait(&mut self) {
        let Program { loads, handlers, .. } = &mut self.program;
        let awaited = &loads[loads.len() - 1];
        let requests = match handlers[awaited.handler].kind {
            Kind::Tell => awaited.senders.len(),
            _ => awaited.concurrency(),
        };
        let waiting = &mut handlers[loads[0].handler];
        if waiting.kind != Kind::Gossip && self.random.chance(0.4) {
            waiting.steps.insert(0, Step::WaitFor { handler: awaited.handler, requests });
        }
    }

    fn add_probes(&mut self) {
        let Self { random, program, .. } = self;
        let bystander = program.bystander();
        // The bystander uses a busy handler too, unless that would involve the busy links.
        let handler = program.loads[0].handler;
        let is_local = |step: &Step| matches!(step, Step::Sleep(_) | Step::HoldPermit(_));
        if program.handlers[handler].steps.iter().all(is_local) {
            program.probes.push(Probe { handler, from: bystander, len: SMALL_BYTES });
        }
        for from in [bystander, 1] {
            let kind = random.pick(&[Kind::Call, Kind::Call, Kind::Tell, Kind::Gossip]);
            // On a busy link, the time of a longer message depends on how the link is shared.
            let has_free_link = from == bystander || program.link().is_none();
            let len = if kind == Kind::Call && has_free_link { 100 * KIB } else { SMALL_BYTES };
            let request = Items { count: 1, len };
            let response = Items { count: usize::from(kind == Kind::Call), len };
            let takes_permit = kind != Kind::Gossip && random.chance(0.5);
            let steps = Vec::from_iter(takes_permit.then_some(Step::HoldPermit(MS(2))));
            program.probes.push(Probe { handler: program.handlers.len(), from, len });
            program.handlers.push(Handler { kind, request, steps, response });
        }
    }
}
