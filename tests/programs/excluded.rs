//! The kinds of fault that the library is known to have, and how the programs keep clear of each.
//!
//! `CLUSTER_QUIC_INCLUDE=MaxCalls,FeedWindow` lets the programs find those faults.
//!
//! One known fault is not excluded. With the default congestion controller, the slowest of many connections on a link takes
//! the capacity that the others leave only gradually. So a rare program, such as those of seeds 2270 and 2539, takes up to a fifth too long.

use crate::KIB;
use crate::application::Request;
use crate::program::Kind::{Call, GrpcDownload, GrpcDuplex, GrpcUnary, GrpcUpload, RawCall};
use crate::program::{Kind, Program};

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The default `max_calls` holds back calls that need no scarce resource.
    MaxCalls,
    /// So does the default `max_streams` with streams.
    MaxStreams,
    /// A stream takes further round trips to open and to finish.
    StreamHandshake,
    /// Feeds and gRPC's server streams have a small window of their own.
    FeedWindow,
    /// A feed's request may have only 64 KiB.
    FeedRequestSize,
}

impl Fault {
    fn is_excluded(self) -> bool {
        let Ok(included) = std::env::var("CLUSTER_QUIC_INCLUDE") else { return true };
        !included.split(',').any(|name| name == format!("{self:?}"))
    }
}

/// Changes a program so that it reaches none of the known limits.
pub(crate) fn avoid(mut program: Program) -> Program {
    // At most so many calls or streams are in flight between two nodes. Forwarded ones may all take the same way.
    let in_flight = |counts: fn(Kind) -> bool| {
        let mut count = program.probes.len();
        for load in &program.loads {
            for (hop, handler) in program.chain(load.handler).enumerate() {
                if counts(handler.kind) {
                    count += if hop == 0 { load.tasks } else { load.concurrency() };
                }
            }
        }
        count as u32
    };
    // Any gRPC request travels as a call if all of it is ready at once.
    let calls = in_flight(|kind| {
        matches!(kind, Call | RawCall | GrpcUnary | GrpcDownload | GrpcUpload | GrpcDuplex)
    });
    let streams = in_flight(Kind::streams_requests);
    if Fault::MaxCalls.is_excluded() && calls > 256 {
        program.settings.max_calls = Some(calls);
    }
    if Fault::MaxStreams.is_excluded() && streams > 128 {
        program.settings.max_streams = Some(streams);
    }
    for handler in &mut program.handlers {
        if Fault::FeedRequestSize.is_excluded() && handler.kind == Kind::Feed {
            handler.request.len = handler.request.len.min(20 * KIB);
        }
    }
    program
}

/// The round trips that the known faults add to a request. The model waits for them too.
pub(crate) fn round_trips(request: &Request) -> u32 {
    let Request { kind, response, .. } = *request;
    let mut count = 0;
    if Fault::StreamHandshake.is_excluded() {
        count += usize::from(kind.streams_requests() || kind.streams_responses());
    }
    if Fault::FeedWindow.is_excluded() && matches!(kind, Kind::Feed | Kind::GrpcDownload) {
        count += response.bytes() / (256 * KIB);
    }
    count as u32
}
