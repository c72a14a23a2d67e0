//! How long gossip takes while tells do their worst, and what the tells get meanwhile.
//!
//! ```text
//! cargo bench --bench isolation                  everything, about 40 minutes
//! cargo bench --bench isolation -- --quick       shorter runs
//! cargo bench --bench isolation -- 40ms cubic    cases whose name has all of these words
//! cargo bench --bench isolation -- loopback      real sockets alone; or `simulated`
//! cargo bench --bench isolation -- --sweep 300   random links, and the worst of them
//! ```
//!
//! On [`simulated`] links, gossip could wait for the network. On [`loopback`], it could wait for queues, locks,
//! threads and the CPU. Beside [`busy_tasks`], it could wait for the runtime. A [`crowd`] has up to 400 connections on one link.
//!
//! A missed target is reported, and does not fail the run. The figures also go to
//! `bench/isolation.json` in cargo's target directory, and with pictures to `bench/isolation.html`.

mod busy_tasks;
mod crowd;
mod loopback;
mod probe;
mod simulated;

use anyhow::Result;
use harness::Options;
use harness::report::Report;

const USAGE: &str = "\
usage: cargo bench --bench isolation -- [OPTION]... [--trace FILE]... [WORD]...
       cargo bench --bench isolation -- --sweep COUNT [--seed FIRST]

  --trace  also a link whose capacity was measured: a time in milliseconds per 1500 bytes and line
  --sweep  random links from so many seeds, a few seconds each; prints the worst
  --seed   the first of these seeds; 1 by default

Words that select cases: loopback, tasks, simulated, crowd, 100Mbit, 40ms, low-delay, cubic, two, and so on.
In quick runs the startup weighs more, so the targets of simulated links are not judged.";

fn main() -> Result<()> {
    busy_tasks::serve_if_receiver()?;
    let (mut traces, mut sweep, mut seed) = (Vec::new(), None::<u32>, 1_u32);
    let options = Options::parse_with(USAGE, |flag| {
        match flag.name {
            "--trace" => traces.push(flag.value("a file", |_| true)?),
            "--sweep" => sweep = Some(flag.value("a number", |_| true)?),
            "--seed" => seed = flag.value("a number", |_| true)?,
            _ => return Err(flag.unknown()),
        }
        Ok(())
    });
    if let Some(count) = sweep {
        return simulated::sweep::sweep(u64::from(seed)..u64::from(seed) + u64::from(count));
    }
    harness::run(&options, Report::new("isolation", "Gossip beside tells"), |report| {
        loopback::measure(&options, report)?;
        busy_tasks::measure(&options, report)?;
        simulated::measure(&options, &traces, report)?;
        crowd::measure(&options, report)
    })
}
