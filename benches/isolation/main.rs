//! How long gossip takes while tells do their worst, and what the tells get meanwhile.
//!
//! ```text
//! cargo bench --bench isolation                  everything, about half an hour
//! cargo bench --bench isolation -- --quick       shorter runs
//! cargo bench --bench isolation -- 40ms cubic    cases whose name contains all of these
//! cargo bench --bench isolation -- loopback      real sockets alone; Mbit and Gbit are the simulated links
//! cargo bench --bench isolation -- --sweep 300   random links, and the worst of them
//! ```
//!
//! Two halves: [`simulated`] links, where the network is what gossip could wait for, and [`loopback`],
//! where it is queues, locks, threads and the CPU.
//!
//! A missed target is reported, and does not fail the run. The figures also go to
//! `bench/isolation.json` in cargo's target directory, and with pictures to `bench/isolation.html`.

mod loopback;
mod options;
mod probe;
mod simulated;

use std::process::ExitCode;

use kit::bench::report::Report;
use kit::bench::{Error, exit_code};

use options::Options;

fn main() -> ExitCode {
    let options = Options::parse();
    let result = run(&options).map(|reached| {
        if !reached && !options.quick {
            eprintln!("isolation: a target was missed");
        }
    });
    exit_code("isolation", result)
}

/// Whether all targets were reached.
fn run(options: &Options) -> Result<bool, Error> {
    if let Some(count) = options.sweep {
        let first = u64::from(options.seed.unwrap_or(1));
        return simulated::sweep::sweep(first..first + u64::from(count)).map(|()| true);
    }
    let mut report = Report::new("isolation", "Gossip beside tells");
    let loopback = loopback::measure(options, &mut report)?;
    let simulated = simulated::measure(options, &mut report)?;
    let reached: Vec<_> = [loopback, simulated].into_iter().flatten().collect();
    if reached.is_empty() {
        return Err("no case has such a name".into());
    }
    let written = report.write()?;
    println!("\nwritten to {}\n       and {}", written.json.display(), written.html.display());
    Ok(reached.into_iter().all(|reached| reached))
}
