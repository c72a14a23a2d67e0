//! What the benchmarks share to tell what they measured: figures as JSON, a page with charts, lines and
//! tables on the console.
//!
//! ```text
//! let mut report = Report::new("isolation", "Gossip beside a backlog of tells");
//! report.figure(Figure::new("quic/10MB", "delay p99", "ms", 1.4).against("tcp/10MB", 0.01));
//! let plot = Plot::new(
//!     "Delay while the backlog drains",
//!     Axis::linear("time", Unit::Seconds),
//!     Axis::log("delay", Unit::Milliseconds).mark(50.0, "target: 50 ms"),
//! );
//! report
//!     .section("Delay over time", "What it shows. `code` is set as such.\n\nAnother paragraph.")
//!     .chart(chart::lines(&plot, &[Series::new("quic", points)]))
//!     .table(Table::new(["case", "p50", "p99"]).row(["quic", "0.2 ms", "1.4 ms"]));
//! ```

pub mod chart;
mod console;
mod facts;
mod figure;
mod html;
mod output;
mod page;
mod statistics;
mod target;

pub use chart::{Axis, Bar, Bars, Plot, Series, Unit};
pub use console::progress;
pub use figure::{Figure, json};
pub use html::{Table, escape};
pub use output::write_file;
pub use page::{Report, Section};
pub use statistics::{grouped, median, median_ratio, number, percentile};
pub use target::{Target, judged};
