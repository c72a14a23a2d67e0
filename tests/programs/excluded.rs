//! The kinds of fault that the library is known to have, and how the programs keep clear of each.
//!
//! `CLUSTER_QUIC_INCLUDE=MaxCalls,StreamHandshake` lets the programs find those faults.
//!
//! One known fault is not excluded. With the default congestion controller, the slowest of many connections on a link takes
//! the capacity that the others leave only gradually. So a rare program, such as those of seeds 2270 and 2539, takes up to a fifth too long.

use crate::application::Request;
use crate::program::Kind::{Call, GrpcDownload, GrpcDuplex, GrpcUnary, GrpcUpload, RawCall};
use crate::program::{Kind, Program};

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The default `max_calls` holds back calls that need no scarce resource.
    MaxCalls,
    /// An `Upload` or `Duplex` sends no item before its handler has accepted it.
    StreamHandshake,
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
    if Fault::MaxCalls.is_excluded() && calls > 256 {
        program.settings.max_calls = Some(calls);
    }
    program
}

/// The round trips that the known faults add to a request. The model waits for them too.
pub(crate) fn round_trips(request: &Request) -> u32 {
    u32::from(
        Fault::StreamHandshake.is_excluded() && matches!(request.kind, Kind::Upload | Kind::Duplex),
    )
}
