//! The rows of the benchmark, and their targets.

use harness::report::Target;

use crate::control::{Calls, Flood, Shape};
use crate::network::{Path, Receiver};
use crate::wan::WAN;

#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) path: Path,
    pub(crate) work: Work,
    /// Whether cluster-quic uses its TCP carrier.
    pub(crate) over_tcp: bool,
    /// For our figure divided by that of TCP, and by that of tonic.
    pub(crate) targets: [Option<Target>; 2],
}

impl Case {
    /// Whether it runs on the usual path: a LAN with an MTU of 1500.
    pub(crate) fn is_headline(&self) -> bool {
        self.path == Path::Lan { mtu: 1500 } && !self.over_tcp
    }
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

impl Work {
    /// `None` unless it is in the table of typed messages.
    pub(crate) fn shape(self) -> Option<Shape> {
        match self {
            Self::Flood { load: Flood::Topic(shape) | Flood::Feed(shape), .. }
            | Self::Calls(Calls::Method(shape)) => Some(shape),
            _ => None,
        }
    }
}

/// For the CPU time per byte of bulk traffic, divided by that of TCP.
pub(crate) const BULK_CPU: Target = Target::AtMost(1.3);
/// For the rate with a plain `Vec<u8>`, divided by that with `serde_bytes`.
pub(crate) const PLAIN_VEC: Target = Target::AtLeast(0.5);
/// For the rate of a feed of items up to 1 KiB, divided by that of a topic.
pub(crate) const SMALL_FEED: Target = Target::AtLeast(0.8);
/// In a cluster, in milliseconds.
pub(crate) const GOSSIP_P99: Target = Target::AtMost(10.0);
/// For the slowest peer's fraction of an equal share.
pub(crate) const SLOWEST_SHARE: Target = Target::AtLeast(0.5);

/// The cases of one path are adjacent.
pub(crate) fn all() -> Vec<Case> {
    let (min, max) = (|n| Some(Target::AtLeast(n)), |n| Some(Target::AtMost(n)));
    let case = |path, name, work, targets| Case { name, path, work, over_tcp: false, targets };
    let pair = |load| Work::Flood { load, senders: 1, receivers: 1 };
    let many = |senders, receivers| Work::Flood { load: Flood::Tells(1024), senders, receivers };
    let large = [min(0.7), min(1.0)];
    let lan = |mtu| {
        let lan = Path::Lan { mtu };
        [
            case(lan, "tells-64B", pair(Flood::Tells(64)), [None, min(2.0)]),
            case(lan, "tells-1KiB", pair(Flood::Tells(1024)), [None, min(1.3)]),
            case(lan, "tells-64KiB", pair(Flood::Tells(64 * 1024)), [min(0.8), min(1.3)]),
            case(lan, "tells-1MiB", pair(Flood::Tells(1 << 20)), [None, min(1.1)]),
            case(lan, "8-tells-256KiB", pair(Flood::TellsAtOnce(1 << 18)), large),
            case(lan, "8-tells-1MiB", pair(Flood::TellsAtOnce(1 << 20)), large),
            case(lan, "8-calls-256KiB", Work::Calls(Calls::AtOnce(1 << 18)), large),
            case(lan, "8-calls-1MiB", Work::Calls(Calls::AtOnce(1 << 20)), large),
            case(lan, "stream", pair(Flood::Stream), [min(0.8), None]),
            case(lan, "call-idle", Work::Calls(Calls::Idle), [max(1.6), None]),
            case(lan, "call-serial", Work::Calls(Calls::Serial(64)), [max(2.1), None]),
            case(lan, "call-64-callers", Work::Calls(Calls::Concurrent(64)), [None; 2]),
            case(lan, "call-first-1MB", Work::Calls(Calls::First(1_000_000)), [max(4.0), None]),
        ]
    };
    let shapes = [
        (Shape::Small, ["topic-small", "feed-small", "method-small"]),
        (Shape::Vec(1024), ["topic-1KiB-vec", "feed-1KiB-vec", "method-1KiB-vec"]),
        (Shape::SerdeBytes(1024), ["topic-1KiB-bytes", "feed-1KiB-bytes", "method-1KiB-bytes"]),
        (Shape::Vec(65536), ["topic-64KiB-vec", "feed-64KiB-vec", "method-64KiB-vec"]),
        (Shape::SerdeBytes(65536), ["topic-64KiB-bytes", "feed-64KiB-bytes", "method-64KiB-bytes"]),
        (Shape::List, ["topic-list", "feed-list", "method-list"]),
    ];
    let typed = shapes.map(|(shape, [topic, feed, method])| {
        let lan = Path::Lan { mtu: 1500 };
        [
            case(
                lan,
                topic,
                pair(Flood::Topic(shape)),
                [None, min(if shape == Shape::Small { 1.1 } else { 1.0 })],
            ),
            case(lan, feed, pair(Flood::Feed(shape)), [None, min(1.0)]),
            case(lan, method, Work::Calls(Calls::Method(shape)), [None, min(1.0)]),
        ]
    });
    let limited = [
        case(Path::Nic(Receiver::Gro), "tells-1KiB", pair(Flood::Tells(1024)), [None; 2]),
        case(Path::Nic(Receiver::Gro), "tells-64KiB", pair(Flood::Tells(64 * 1024)), [None; 2]),
        case(Path::Nic(Receiver::Gro), "stream", pair(Flood::Stream), [None; 2]),
        case(Path::Nic(Receiver::NoGro), "stream", pair(Flood::Stream), [None; 2]),
        case(Path::Nic(Receiver::Lossy), "stream", pair(Flood::Stream), [None; 2]),
        case(Path::Wan(WAN), "tells-1KiB", pair(Flood::Tells(1024)), [min(0.9), None]),
        case(Path::Wan(WAN), "stream", pair(Flood::Stream), [min(0.9), None]),
        case(Path::Wan(WAN), "call-4MB", Work::Calls(Calls::Serial(4_000_000)), [max(1.3), None]),
        case(Path::Uplink, "1to1", many(1, 1), [None; 2]),
        case(Path::Uplink, "1to16", many(1, 16), [None; 2]),
        case(Path::Downlink, "15to1", many(15, 1), [None; 2]),
    ];
    let over_tcp = [
        case(Path::Lan { mtu: 1500 }, "stream", pair(Flood::Stream), [min(0.8), None]),
        case(
            Path::Lan { mtu: 1500 },
            "tells-64KiB",
            pair(Flood::Tells(64 * 1024)),
            [min(0.8), None],
        ),
        case(Path::Lan { mtu: 1500 }, "call-serial", Work::Calls(Calls::Serial(64)), [None; 2]),
        case(Path::Wan(WAN), "stream", pair(Flood::Stream), [min(0.8), None]),
        case(Path::Slow { lossy: false }, "stream", pair(Flood::Stream), [None; 2]),
        case(Path::Slow { lossy: true }, "stream", pair(Flood::Stream), [None; 2]),
    ];
    let over_tcp = over_tcp.map(|case| Case { over_tcp: true, ..case });
    [&lan(1500)[..], typed.as_flattened(), &lan(9000), &limited, &over_tcp].concat()
}
