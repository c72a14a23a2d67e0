//! The rows of the benchmark, and their targets.

use crate::control::{Calls, Flood};
use crate::network::{Path, Receiver};

#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) path: Path,
    pub(crate) work: Work,
    /// For our figure divided by that of TCP, and by that of tonic.
    pub(crate) targets: [Option<Target>; 2],
}

#[derive(Clone, Copy)]
pub(crate) enum Work {
    /// Every sender floods every receiver.
    Flood {
        load: Flood,
        senders: usize,
        receivers: usize,
    },
    Calls(Calls),
}

#[derive(Clone, Copy)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
}

/// For the CPU time per byte of bulk traffic, divided by that of TCP.
pub(crate) const BULK_CPU: Target = Target::AtMost(1.7);
/// In a cluster, in milliseconds.
pub(crate) const GOSSIP_P99: Target = Target::AtMost(10.0);
/// For the slowest peer's fraction of an equal share.
pub(crate) const SLOWEST_SHARE: Target = Target::AtLeast(0.5);

/// The cases of one path are adjacent.
pub(crate) fn all() -> Vec<Case> {
    let (min, max) = (|n| Some(Target::AtLeast(n)), |n| Some(Target::AtMost(n)));
    let case = |path, name, work, targets| Case { name, path, work, targets };
    let pair = |load| Work::Flood { load, senders: 1, receivers: 1 };
    let many = |senders, receivers| Work::Flood { load: Flood::Tells(1024), senders, receivers };
    let lan = |mtu| {
        let lan = Path::Lan { mtu };
        [
            case(lan, "tells-64B", pair(Flood::Tells(64)), [None, min(2.0)]),
            case(lan, "tells-1KiB", pair(Flood::Tells(1024)), [None, min(1.0)]),
            case(lan, "tells-64KiB", pair(Flood::Tells(64 * 1024)), [min(0.6), min(0.9)]),
            case(lan, "stream", pair(Flood::Stream), [min(0.6), None]),
            case(lan, "call-idle", Work::Calls(Calls::Idle), [max(1.6), None]),
            case(lan, "call-serial", Work::Calls(Calls::Serial(64)), [max(1.6), None]),
            case(lan, "call-64-callers", Work::Calls(Calls::Concurrent(64)), [None; 2]),
            case(lan, "call-64-typed", Work::Calls(Calls::Typed(64)), [None, min(2.0)]),
            case(lan, "call-first-1MB", Work::Calls(Calls::First(1_000_000)), [max(4.0), None]),
        ]
    };
    let limited = [
        case(Path::Nic(Receiver::Gro), "tells-1KiB", pair(Flood::Tells(1024)), [None; 2]),
        case(Path::Nic(Receiver::Gro), "tells-64KiB", pair(Flood::Tells(64 * 1024)), [None; 2]),
        case(Path::Nic(Receiver::Gro), "stream", pair(Flood::Stream), [None; 2]),
        case(Path::Nic(Receiver::NoGro), "stream", pair(Flood::Stream), [None; 2]),
        case(Path::Nic(Receiver::Lossy), "stream", pair(Flood::Stream), [None; 2]),
        case(Path::Wan, "tells-1KiB", pair(Flood::Tells(1024)), [min(0.9), None]),
        case(Path::Wan, "stream", pair(Flood::Stream), [min(0.9), None]),
        case(Path::Wan, "call-4MB", Work::Calls(Calls::Serial(4_000_000)), [max(1.3), None]),
        case(Path::Uplink, "1to1", many(1, 1), [None; 2]),
        case(Path::Uplink, "1to16", many(1, 16), [None; 2]),
        case(Path::Downlink, "15to1", many(15, 1), [None; 2]),
    ];
    [&lan(1500)[..], &lan(9000), &limited].concat()
}
