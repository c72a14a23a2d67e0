//! Ordinary programs finish on the library, and about as soon as on an ideal transport.
//!
//! * `generate` draws a `program` from a seed.
//! * `application` runs it, on the `model` or on the `library` and its `nodes`, and `compare` judges the times.
//! * `faults` runs such a program after crashes, partitions and cancellations, while the application keeps its handles.
//! * The other modules have written programs, with exact expectations.

mod application;
mod bursts;
mod compare;
mod counted;
mod crowds;
mod fans;
mod faults;
mod feeds;
mod generate;
mod grpc;
mod kept;
mod library;
mod limits;
mod memory;
mod model;
mod moves;
mod nodes;
mod outages;
mod program;
mod saturation;
mod shortage;
mod stalled;
mod stream_handlers;
mod streams;

use std::time::Duration;

use bytes::Bytes;
use kit::seeds;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

fn zeros(len: usize) -> Bytes {
    static ZEROS: [u8; 8 * MIB] = [0; 8 * MIB];
    Bytes::from_static(&ZEROS[..len])
}

#[test]
fn generated_programs_keep_up_with_the_model() {
    let program = generate::program;
    let run = |seed| compare::check(&program(seed)).unwrap_or_else(|fault| panic!("{fault}"));
    let describe = |seed| program(seed).to_string();
    let mut used = seeds::over_seeds("generated_programs", 120, run, describe);
    used.sort_by(f64::total_cmp);
    println!("the median program took {:.2} of its allowed time", used[used.len() / 2]);
}

/// A ring of transfers, two of which use a shared link one after the other. The second flow has been quiet behind the first one's queue.
#[test]
fn the_queue_of_another_flow_does_not_end_a_quiet_flows_startup() {
    compare::check(&generate::program(31_338)).unwrap();
}

/// A node loses a window update while it receives a large request, and then sends a large response at an RTT of 80 ms.
#[test]
fn a_lost_window_update_does_not_end_cubics_slow_start() {
    for seed in [40_235, 60_318] {
        compare::check(&generate::program(seed)).unwrap();
    }
}

/// The first calls of a burst share the link with uploads, and take half of their deadline. The last ones have the link to themselves.
#[test]
fn the_rest_of_a_burst_is_not_shed_while_no_later_call_needs_the_link() {
    compare::check(&generate::program(70_478)).unwrap();
}

#[test]
fn generated_grpc_programs_end_as_on_tonics_transport() {
    let run = |seed| {
        let program = generate::grpc_program(seed);
        let on_tonic = compare::on_tonic(&program).map(drop);
        assert_eq!(compare::on_library(&program, 600 * SECOND).map(drop), on_tonic);
    };
    seeds::over_seeds("generated_grpc", 12, run, |seed| generate::grpc_program(seed).to_string());
}
