//! Remote actors beside Erlang's distribution and ractor. `benches/erlang/run` installs Erlang and starts this.
//!
//! Each round starts two new processes on 127.0.0.1, with default settings. The subjects take turns, and a table shows the medians.
//!
//! * **Tells**: the client sends a fixed number, after a tenth as many to warm up. The time ends when the receivers have counted all.
//! * **Asks**: each asker sends a payload and gets it back, one after another. In Erlang a `gen_server` replies.
//! * **Starts**: each entity gets one tell, which starts it.
//! * **Gossip**: beside each load on this library, the client gossips every 2 ms, and the server measures the delay.

mod actors;
mod child;
mod client;
#[cfg(target_os = "linux")]
mod delay;
mod load;
mod node;
mod payload;
mod process;
mod ractor;
mod subject;
mod typed;
mod udp;

use std::time::Duration;

use anyhow::Result;
use harness::report::{Report, Table, grouped, median, median_ratio, number};
use harness::{Options, interleave};

use child::Child;
use client::Figures;
use load::{LOADS, Shape};
use payload::{Kind, Payload};
use process::Folder;
use subject::Subject;

const USAGE: &str = "\
usage: benches/erlang/run [OPTION]... [LOAD] [SUBJECT]

Loads: tells, asks, flood, wide, entities, million; or a word of a row, such as 64KiB.
Subjects: tell, when-ready, typed, erlang-tls, erlang-plain, ractor, udp.";

const ROUNDS: usize = 3;
const ASKING_TIME: Duration = Duration::from_secs(2);

type Figure = fn(&Figures) -> f64;
type Show = fn(f64) -> String;

/// The median of a figure, or nothing if the subject did not run or does not measure it.
fn cell(rounds: &[Figures], figure: Figure, show: Show) -> String {
    let values = Vec::from_iter(rounds.iter().map(figure).filter(|value| value.is_finite()));
    if values.is_empty() { String::new() } else { show(median(values)) }
}

fn ratio(own: &[Figures], base: &[Figures], figure: Figure) -> String {
    if own.is_empty() || base.is_empty() {
        return String::new();
    }
    let ratios = own.iter().zip(base).map(|(own, base)| figure(own) / figure(base));
    let least = ratios.clone().fold(f64::INFINITY, f64::min);
    let most = ratios.fold(0.0, f64::max);
    format!("{:.2} ({least:.2} to {most:.2})", median_ratio(own, base, figure))
}

async fn run_child(child: Child) -> Result<()> {
    match child.load.payload {
        _ if child.subject == Subject::Udp => udp::run(&child).await,
        Kind::Bytes(len) if child.subject == Subject::Ractor => {
            ractor::run(&child, payload::bytes(len)).await
        }
        Kind::Bytes(len) => run_with(&child, payload::bytes(len)).await,
        Kind::Order => run_with(&child, payload::order()).await,
        Kind::Points => run_with(&child, payload::points()).await,
        Kind::Text => run_with(&child, payload::text()).await,
    }
}

async fn run_with(child: &Child, payload: impl Payload) -> Result<()> {
    match child.subject {
        Subject::Typed => typed::run(child, payload).await,
        _ => actors::run(child, payload).await,
    }
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    if arguments.next().as_deref() == Some(child::FLAG) {
        let (child, runtime) = (Child::parse(arguments)?, tokio::runtime::Runtime::new()?);
        return runtime.block_on(runtime.spawn(run_child(child)))?;
    }
    let options = Options::parse(USAGE);
    let mut report = Report::new("erlang", "Remote actors beside Erlang and ractor");
    report.command("benches/erlang/run");
    #[cfg(target_os = "linux")]
    if let Ok(rtt_ms) = std::env::var("RTT_MS") {
        delay::start(Duration::from_millis(rtt_ms.parse()?))?;
        report.fact("RTT", format!("{rtt_ms} ms"));
    }
    harness::run(&options, report, |report| {
        let folder = Folder::new()?;
        let subjects = Subject::ALL.map(Subject::name);
        let last = ["tell / erlang-tls", "tell / typed", "gossip p99, ms"];
        let mut table = Table::new(["load"].iter().chain(&subjects).chain(&last).copied());
        for load in LOADS {
            let is_selected = |subject: &Subject| {
                subject.supports(load)
                    && options.selects(&format!("{} {}", load.name, subject.name()))
            };
            let selected = Vec::from_iter(Subject::ALL.into_iter().filter(is_selected));
            if selected.is_empty() {
                continue;
            }
            let rounds = interleave(load.name, options.rounds(ROUNDS), &selected, |subject| {
                folder.round(*subject, load, options.time_or(ASKING_TIME))
            })?;
            let of = |subject| {
                selected.iter().position(|it| *it == subject).map_or(&[][..], |n| &rounds[n])
            };
            let (figure, show): (Figure, Show) = match load.shape {
                Shape::AskBesideFlood { .. } => (|it| it.ask_p99_ms, number),
                _ => (|it| it.per_second, grouped),
            };
            let mut row = vec![load.name.to_owned()];
            row.extend(Subject::ALL.map(|subject| cell(of(subject), figure, show)));
            let bases = [Subject::ErlangTls, Subject::Typed];
            row.extend(bases.map(|base| ratio(of(Subject::Tell), of(base), figure)));
            row.push(cell(of(Subject::Tell), |it| it.gossip_p99_ms, number));
            table.push(row);
        }
        let note = "A ratio is the median of the rounds' ratios, with the least and the greatest.";
        report.table("Messages per second", note, table);
        Ok(())
    })
}
