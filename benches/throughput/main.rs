//! How many tells per second, and at what cost, beside bare quinn and atomr's transports.
//!
//! ```text
//! cargo bench --bench throughput                 all groups, about five minutes
//! cargo bench --bench throughput -- --quick      shorter and fewer rounds
//! cargo bench --bench throughput -- rates,lanes  one group, or several
//! cargo bench --bench throughput -- quic 64B     cases whose name has all of these words
//! ```
//!
//! All nodes live in this process, on a tokio runtime of two workers, and talk over 127.0.0.1:
//!
//! | group | case | what |
//! |---|---|---|
//! | `idle` | `idle-1000` | memory and CPU time of idle associations; see `idle.rs` |
//! | `calls` | `typed`, `raw` | a `Method` beside `Peer::call`; see `typed.rs` |
//! | `rates` | `quic` | this crate's `ClusterTransport`, one target path, hence one tell lane |
//! | | `quic-8-targets` | the same with eight target paths, spread over the default lanes |
//! | | `quic-async` | as `quic`, with an `async fn` for a handler |
//! | | `tcp` | `atomr_cluster::TcpClusterTransport` |
//! | | `quinn` | bare quinn, with its Cubic: the same frames in 64 KiB chunks on one stream, cut and decoded |
//! | | `in-process` | this crate's in-process backend |
//! | | `atomr-in-process` | `atomr_cluster::InProcessClusterTransport` |
//! | `lanes` | `lanes-1` to `lanes-16` | the number of tell lanes |
//!
//! Cases of `rates` and `lanes` have their payload in their name, as in `quic/1KiB`.
//!
//! A round lasts from the first send until the sink has the last tell. Its number of tells comes
//! from a warm-up; the rounds of all cases of one payload size are interleaved, so that whatever
//! else the machine does hits all of them alike, and a ratio is the median of the rounds' ratios.
//! Rates are of payload. CPU time is the whole process's, sender and receiver, per tell;
//! it varies less than a rate, and is left out where the system is not Linux. Every payload begins
//! with a sequence number per target, by which the sink counts inversions (a tell behind one that was
//! sent later) and losses. If one of this crate's transports shows any, or something that is waited for
//! does not come in time, the exit code is 1.
//!
//! atomr's transports take everything at once into unbounded queues (and TCP spawns a task per
//! tell), so their sender keeps to a window of tells that the sink has not counted yet: 512 KiB, but
//! at least 256 and at most 8192 tells. More makes them no faster; see `atomr.rs`.
//!
//! The figures also go to `bench/throughput.json` in cargo's target directory, and a page with charts to
//! `bench/throughput.html`.

mod atomr;
mod bare;
mod beside_bulk;
mod counter;
mod idle;
mod lanes;
mod measure;
mod ours;
mod rates;
mod typed;

use anyhow::Result;
use harness::Options;
use harness::report::Report;

use crate::measure::Runner;

const USAGE: &str = "\
usage: cargo bench --bench throughput -- [OPTION]... [WORD]...

The words that select cases:
  idle   memory and CPU time of 1000 idle associations (200 if quick)
  calls  typed calls beside raw calls
  rates  one sender, one peer: quic tcp quinn in-process, 64B 1KiB 64KiB 1MiB
  lanes  tell_lanes from 1 to 16: 64B 1KiB 64KiB, delays";

fn main() -> Result<()> {
    let options = Options::parse(USAGE);
    harness::run(&options, Report::new("throughput", "Throughput on loopback"), |report| {
        // `idle` comes first, while the process has used little memory.
        for group in [idle::measure, typed::measure, rates::measure, lanes::measure] {
            // Each group gets a new runtime. On one that has had a thousand associations, a sink's
            // thread wakes up 40 µs later, for a cause that is not known.
            let runner = Runner::new(&options)?;
            group(&runner, report)?;
            runner.runtime.shutdown_background();
        }
        Ok(())
    })
}
