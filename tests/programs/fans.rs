//! Transfers that start together on one link, and end at different times, keep that link busy.

use crate::program::{Handler, Items, Kind, Link, Load, Network, Program, Settings, Step, Target};
use crate::{MS, compare};

/// So many `clients` each fetch or send their part of what the `link` carries in 0.4 s.
fn fan(clients: usize, link: Link, is_download: bool) -> Program {
    let small = Items { count: 1, len: 100 };
    let large = Items { count: 4, len: link.bytes_per_second() / 10 / clients };
    let (request, response) = if is_download { (small, large) } else { (large, small) };
    let steps = vec![Step::HoldPermit(MS(2))];
    let senders = 1..1 + clients;
    Program {
        seed: 1,
        nodes: senders.end,
        network: Network::Star(link),
        settings: Settings::default(),
        permits: 1,
        handlers: vec![Handler { kind: Kind::ByteStream, request, steps, response }],
        loads: vec![Load {
            handler: 0,
            senders,
            to: Target::NodeZero,
            tasks: 1,
            rounds: 1,
            start: MS(0),
        }],
        probes: Vec::new(),
    }
}

#[test]
fn the_slowest_transfers_take_the_link_that_the_others_leave() {
    for (clients, megabits_per_second, is_download) in
        [(19, 50, false), (9, 300, true), (29, 300, true)]
    {
        let program = fan(clients, Link { megabits_per_second, rtt: MS(2) }, is_download);
        compare::check(&program).unwrap_or_else(|fault| panic!("{fault}: {program}"));
    }
}
