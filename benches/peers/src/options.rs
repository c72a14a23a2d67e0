//! The command line.

use std::time::Duration;

use kit::bench::{CommandLine, Names};

const USAGE: &str = "\
usage: cargo run --release -p cluster-quic-peers -- [--quick] [NAME]...

  --quick   shorter and fewer rounds: about a minute, and rougher
  NAME      only cases whose name contains all of these. Names are KIND/SUBJECT/LOAD:
            rate or gossip / cluster-quic, zenoh or tonic / 64B, 1KiB, 64KiB, 1MiB, 64-callers or idle";

#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) rounds: usize,
    /// About how long a round of tells is to take.
    pub(crate) round: Duration,
    /// About how long a round of tells with gossip beside them is to take.
    pub(crate) gossip_round: Duration,
    pub(crate) names: Names,
}

impl Options {
    pub(crate) fn parse() -> Self {
        let mut line = CommandLine::new(USAGE);
        let (rounds, millis) = if line.only_quick() { (3, [300, 1000]) } else { (5, [1200, 3000]) };
        let [round, gossip_round] = millis.map(Duration::from_millis);
        Self { rounds, round, gossip_round, names: line.names }
    }
}
