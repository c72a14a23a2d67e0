//! The command line.

use std::time::Duration;

use kit::bench::{CommandLine, Names};

const USAGE: &str = "\
usage: cargo bench --bench throughput -- [--quick] [GROUP]... [NAME]...

  --quick   shorter and fewer rounds: all groups in under a minute, and rougher
  GROUP     only these groups:
              idle      memory and CPU time of 1000 idle associations (200 if quick)
              latency   a single tell on an idle association
              calls     calls and byte streams
              rates     one sender, one peer
              senders   1 and 8 sending tasks
              peers     1, 4 and 32 peers
              lanes     tell_lanes from 1 to 16, with the delay of small tells; only by name
  NAME      only cases whose name contains it, such as quic, tcp, quinn, 64B, 1KiB, 64KiB, 1MiB";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    Idle,
    Latency,
    Calls,
    Rates,
    Senders,
    Peers,
    Lanes,
}

impl Group {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "idle" => Self::Idle,
            "latency" => Self::Latency,
            "calls" => Self::Calls,
            "rates" => Self::Rates,
            "senders" => Self::Senders,
            "peers" => Self::Peers,
            "lanes" => Self::Lanes,
            _ => return None,
        })
    }
}

#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) quick: bool,
    pub(crate) rounds: usize,
    /// About how long a round is to take.
    pub(crate) round: Duration,
    groups: Vec<Group>,
    pub(crate) names: Names,
}

impl Options {
    pub(crate) fn parse() -> Self {
        let mut line = CommandLine::new(USAGE);
        let quick = line.only_quick();
        let (rounds, round) = if quick { (3, 120) } else { (5, 900) };
        let mut names = line.names;
        let groups = names.0.iter().filter_map(|name| Group::named(name)).collect();
        names.0.retain(|name| Group::named(name).is_none());
        Self { quick, rounds, round: Duration::from_millis(round), groups, names }
    }

    /// Whether a group is to run.
    pub(crate) fn runs(&self, group: Group) -> bool {
        match self.groups.as_slice() {
            [] => group != Group::Lanes,
            groups => groups.contains(&group),
        }
    }
}
