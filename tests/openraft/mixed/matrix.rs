//! Each victim against each aggressor, at 20 Mbit/s. One simulation per aggressor measures all victims.

use std::time::Duration;

use kit::Random;
use kit::trickle::seeded;
use tokio::time::sleep;

use self::Victim::{Call, Echo, Gossip, Heartbeat, OtherPeer, Tell, Transfer};
use super::cluster::{MixedCluster, PROMPT};
use super::load::{LARGE, Load, TINY};
use super::probe::{LOST, Probe, heartbeat};
use crate::cluster::config;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Victim {
    Gossip,
    /// Raft's heartbeats are prompt, and no node starts an election.
    Heartbeat,
    Call,
    Tell,
    /// A small write to a byte stream, and its echo.
    Echo,
    /// A small call to a third node, through the same uplink.
    OtherPeer,
    /// The share of the link that a byte stream gets at full speed.
    Transfer,
}

const VICTIMS: [Victim; 7] = [Gossip, Heartbeat, Call, Tell, Echo, OtherPeer, Transfer];

/// A row of the table. Each delay is bounded by [`PROMPT`].
struct Aggressor {
    name: &'static str,
    loads: &'static [Load],
    /// How long delays are measured, from the start of the load.
    seconds: u64,
    /// The least share of the link for [`Transfer`].
    share: f64,
    /// The victims that wait for the aggressor by design, and the reason. They have no bound.
    shared: (&'static [Victim], &'static str),
}

const fn row(name: &'static str, loads: &'static [Load]) -> Aggressor {
    Aggressor { name, loads, seconds: 3, share: 0.1, shared: (&[], "") }
}

/// Runs long enough for a trickle to fill the default stream window.
const fn stall(name: &'static str, loads: &'static [Load]) -> Aggressor {
    Aggressor { seconds: 14, ..row(name, loads) }
}

const EVERY_FLOOD: &[Load] = &[
    Load::Gossip(0.1),
    Load::Tells(7),
    Load::Requests(8, LARGE),
    Load::Responses(8, LARGE),
    Load::Requests(8, TINY),
    Load::Streams(3),
];

const AGGRESSORS: &[Aggressor] = &[
    row("none", &[]),
    row("gossip, half the link", &[Load::Gossip(0.5)]),
    row("gossip, twice the link", &[Load::Gossip(2.0)])
        .shares(&[Gossip, Heartbeat, Call, Tell, Echo, Transfer], "gossip has strict priority"),
    row("tells in 7 lanes", &[Load::Tells(7)]),
    row("tells, budgets full", &[Load::Backlog(7)]),
    row("8 large requests", &[Load::Requests(8, LARGE)]),
    row("256 large requests", &[Load::Requests(256, LARGE)]).shares(&[Call], "one name"),
    row("8 large responses", &[Load::Responses(8, LARGE)]),
    row("256 large responses", &[Load::Responses(256, LARGE)]),
    row("200 tiny calls", &[Load::Requests(200, TINY)]),
    row("6 byte streams", &[Load::Streams(6)]),
    // Four byte streams divide the tenth of their class.
    Aggressor { share: 0.1 / 4.0, ..row("every flood at once", EVERY_FLOOD) },
    stall("stalled gossip inbox", &[Load::StalledGossip]).shares(&[Gossip], "one inbox"),
    stall("stalled tell handler", &[Load::StalledLane]),
    stall("stalled stream reader", &[Load::StalledStream]),
    row("250 stalled calls", &[Load::StalledCalls(250)]),
    row("500 stalled calls", &[Load::StalledCalls(500)]),
    // Outlasts the dial timeout and the idle timeout.
    Aggressor {
        seconds: 12,
        ..row("100 dead peers", &[Load::DeadPeers { dialled: 90, crashed: 10 }])
    },
];

/// What was measured of one victim.
struct Cell {
    text: String,
    within_bound: bool,
}

impl Cell {
    fn delay(delay: Duration) -> Self {
        let text = if delay < LOST { format!("{} ms", delay.as_millis()) } else { "lost".into() };
        Self { text, within_bound: delay < PROMPT }
    }
}

impl Aggressor {
    const fn shares(self, victims: &'static [Victim], reason: &'static str) -> Self {
        Self { shared: (victims, reason), ..self }
    }

    /// Returns a cell for each of [`VICTIMS`], and whether the connections survived.
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn measure(&self, mut random: Random) -> ([Cell; 7], Result<(), String>) {
        let cluster = MixedCluster::new(20, config()).await;
        for load in self.loads {
            load.start(&cluster, &mut random).await;
        }
        // The bounds hold once the congestion controller has found the link's rate.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let mut probe =
            |to| Probe::new(&cluster, to, Duration::from_secs(self.seconds), &mut random);
        let (gossip, call, tell, echo, other) = tokio::join!(
            probe(2).gossip(),
            probe(2).call(),
            probe(2).tell(),
            probe(2).echo(),
            probe(3).call(),
        );
        let [gossip, mut raft, call, tell, echo, other] =
            [gossip, heartbeat(&cluster), call, tell, echo, other].map(Cell::delay);

        // The transfer comes last, because it is a flood itself.
        Load::MeasuredStream.start(&cluster, &mut random).await;
        sleep(Duration::from_millis(200)).await;
        let share = cluster.share(&cluster.arrivals.stream_bytes, Duration::from_secs(1)).await;
        let transfer =
            Cell { text: format!("{:.1} %", 100.0 * share), within_bound: share >= self.share };

        if cluster.raft.lock().unwrap().votes > 0 {
            raft = Cell { text: "election".into(), within_bound: false };
        }
        ([gossip, raft, call, tell, echo, other, transfer], cluster.survived())
    }
}

#[test]
fn no_aggressor_holds_up_a_victim() {
    let random = seeded();
    let mut failures = Vec::new();
    println!("Longest delay, or share of the link. !: out of bounds. (): no bound, by design.");
    let heads = VICTIMS.map(|victim| format!("{:>11}", format!("{victim:?}")));
    println!("{:24}{}  connection", "", heads.concat());
    for aggressor in AGGRESSORS {
        let Aggressor { name, shared: (shared, reason), .. } = aggressor;
        let (cells, survived) = aggressor.measure(random.clone());
        print!("{name:24}");
        for (victim, Cell { mut text, within_bound }) in VICTIMS.iter().zip(cells) {
            if shared.contains(victim) {
                text = format!("({text})");
            } else if !within_bound {
                failures.push(format!("{name}: {victim:?}: {text}"));
                text = format!("!{text}");
            }
            print!("{text:>11}");
        }
        println!("  {}  {reason}", if survived.is_ok() { "up" } else { "!lost" });
        failures.extend(survived.err().map(|error| format!("{name}: {error}")));
    }
    assert!(failures.is_empty(), "out of bounds:\n{}", failures.join("\n"));
}
