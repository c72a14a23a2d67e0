//! CPU time per message must not grow with what else is open.
//!
//! ```text
//! cargo bench --bench growth
//! ```
//!
//! All nodes run on one thread in simulated time, and a figure is the CPU time of the whole process. The first table sends each kind
//! of [`messages`] beside 100 and beside 10 000 of each of the [`things`] that a user can multiply. The second has the [`loads`] in
//! which the multiplied things are busy themselves.

mod loads;
mod messages;
mod things;

use std::time::Duration;

use anyhow::{Context, Result};
use harness::Options;
use harness::report::{Report, Table, Target, judged, median, progress};
use kit::process::cpu_time;
use kit::seeds::simulate;

use crate::messages::{Message, Pair};
use crate::things::Thing;

const FEW: usize = 100;
const MANY: usize = 10_000;
const ROUNDS: usize = 5;
const TARGET: Target = Target::AtMost(2.0);

fn main() -> Result<()> {
    let options = Options::parse(
        "usage: cargo bench --bench growth -- [OPTION]... [WORD]...\n\n\
         The words are `beside` with peers, streams, calls, topics, targets or watches, and `load` with calls, feeds or stalled.",
    );
    harness::run(&options, Report::new("growth", "Cost beside what else is open"), |report| {
        let header = std::iter::once("beside").chain(Message::ALL.map(Message::name));
        let mut table = Table::new(header);
        for thing in Thing::ALL {
            if options.selects(&format!("beside-{}", thing.name())) {
                table.push(row(thing, options.rounds(ROUNDS))?);
            }
        }
        report.table("CPU time per message beside 10 000, relative to beside 100", "", table);
        report.table("Many that are busy", "", loads::table(&options)?);
        Ok(())
    })
}

fn row(thing: Thing, rounds: usize) -> Result<Vec<String>> {
    let measure = |count| {
        progress(&format!("beside {count} {}", thing.name()));
        simulate(async || seconds_beside(thing, count, rounds).await)
    };
    let (few, many) = (measure(FEW)?, measure(MANY)?);
    progress("");
    let ratios = many.iter().zip(few).map(|(many, few)| judged(many / few, Some(TARGET)));
    Ok(std::iter::once(thing.name().into()).chain(ratios).collect())
}

/// The median CPU time for each of [`Message::ALL`].
async fn seconds_beside(thing: Thing, count: usize, rounds: usize) -> Result<Vec<f64>> {
    let pair = Pair::start().await?;
    let _kept = thing.open(&pair, count).await?;
    let mut medians = Vec::new();
    for message in Message::ALL {
        // Warms the connection up.
        message.send(&pair).await?;
        let mut seconds = Vec::new();
        for _ in 0..rounds {
            seconds.push(timed(message.send(&pair)).await?.as_secs_f64());
        }
        medians.push(median(seconds));
    }
    Ok(medians)
}

/// The CPU time that the process takes until `work` has ended.
async fn timed(work: impl Future<Output = Result<()>>) -> Result<Duration> {
    let used = || cpu_time().context("this system does not tell a process's CPU time");
    let before = used()?;
    work.await?;
    Ok(used()? - before)
}
