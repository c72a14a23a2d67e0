//! The rows of the table.

use crate::payload::Kind;

pub(crate) struct Load {
    pub(crate) name: &'static str,
    pub(crate) payload: Kind,
    pub(crate) shape: Shape,
    /// How many actors get the tells in turn.
    pub(crate) targets: usize,
    /// Whether those are the entities of a cluster. For Erlang they are processes like all others.
    pub(crate) are_entities: bool,
    /// Whether each tell names an actor to which replies go.
    pub(crate) has_sender: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum Shape {
    /// `count` is for all senders together.
    Tells { count: usize, senders: usize },
    /// One tell for each target, which has had none before.
    Starts,
    /// All ask one actor that gets no tells.
    Asks { askers: usize },
    /// Each asks a target of its own, after so many tells to all targets.
    SeparateAsks { askers: usize, tells_before: usize },
    /// One task sends tells, and another asks a second actor meanwhile.
    AskBesideFlood { count: usize },
}

const KIB: usize = 1024;

const fn load(name: &'static str, payload: Kind, shape: Shape) -> Load {
    Load { name, payload, shape, targets: 1, are_entities: false, has_sender: false }
}

const fn tells(name: &'static str, payload: Kind, count: usize) -> Load {
    load(name, payload, Shape::Tells { count, senders: 1 })
}

const fn asks(name: &'static str, askers: usize) -> Load {
    load(name, Kind::Bytes(64), Shape::Asks { askers })
}

const fn separate_asks(name: &'static str, tells_before: usize) -> Load {
    let shape = Shape::SeparateAsks { askers: 64, tells_before };
    Load { targets: 64, ..load(name, Kind::Bytes(64), shape) }
}

const fn to_entities(targets: usize, load: Load) -> Load {
    Load { targets, are_entities: true, ..load }
}

pub(crate) const LOADS: &[Load] = &[
    tells("tells 64B", Kind::Bytes(64), 1_000_000),
    Load { targets: 1000, ..tells("tells 64B to 1000 actors", Kind::Bytes(64), 1_000_000) },
    tells("tells 1KiB", Kind::Bytes(KIB), 400_000),
    tells("tells 64KiB", Kind::Bytes(64 * KIB), 10_000),
    asks("asks by 1", 1),
    asks("asks by 4", 4),
    asks("asks by 16", 16),
    asks("asks by 64", 64),
    asks("asks by 256", 256),
    separate_asks("asks by 64 of separate actors", 0),
    to_entities(64, separate_asks("asks by 64 of separate entities", 0)),
    load(
        "ask p99 in ms beside a flood",
        Kind::Bytes(KIB),
        Shape::AskBesideFlood { count: 400_000 },
    ),
    tells("wide struct of 20 fields", Kind::Order, 500_000),
    tells("wide list of 1000 structs", Kind::Points, 10_000),
    tells("wide text of 2KiB", Kind::Text, 200_000),
    tells("wide 1MiB", Kind::Bytes(KIB * KIB), 600),
    load("wide ten senders", Kind::Bytes(64), Shape::Tells { count: 1_000_000, senders: 10 }),
    Load { has_sender: true, ..tells("wide with a sender", Kind::Bytes(64), 500_000) },
    to_entities(1, tells("entities tells to one", Kind::Bytes(64), 1_000_000)),
    to_entities(100_000, tells("entities tells to 100000", Kind::Bytes(64), 1_000_000)),
    to_entities(100_000, separate_asks("entities 64 askers after a flood", 1_000_000)),
    to_entities(100_000, load("entities starts of 100000", Kind::Bytes(64), Shape::Starts)),
    to_entities(1_000_000, load("million starts", Kind::Bytes(64), Shape::Starts)),
];
