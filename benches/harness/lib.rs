//! The harness of the benchmarks.
//!
//! A benchmark parses its [`Options`], and passes its cases to [`run`]. A case asks whether the options
//! [select](Options::selects) it, [interleaves](interleave) the rounds of what it compares, and adds a table to the [`report`].
//! Each transport whose rate of tells is measured is a [`Subject`].

#![allow(missing_docs, clippy::new_without_default, reason = "not published")]

#[cfg(feature = "atomr")]
mod atomr;
mod options;
pub mod report;
mod rounds;
mod subject;

use anyhow::{Result, ensure};

#[cfg(feature = "atomr")]
pub use atomr::TcpNode;
pub use options::{Flag, Options};
use report::Report;
pub use rounds::{call_rate, interleave, runtime};
pub use subject::{Load, MANIFEST, Sending, Subject, stamps, target_path, tell};

/// Runs the cases of a benchmark, and writes its report. Fails if the options select none of them.
pub fn run(
    options: &Options,
    mut report: Report,
    cases: impl FnOnce(&mut Report) -> Result<()>,
) -> Result<()> {
    report.print_facts();
    cases(&mut report)?;
    ensure!(options.has_selected(), "no case matches: see --help");
    println!();
    Ok(report.write()?)
}
