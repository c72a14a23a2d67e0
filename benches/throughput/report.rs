//! What was measured: tables on the console, figures as JSON, and a page of both.

mod charts;
mod row;
mod table;
mod targets;

pub(crate) use kit::bench::report::{Figure, median, percentile, progress};
pub(crate) use row::Row;

use kit::bench::report::{self as shared, Table, Written, chart};

const RATES: &str = "\
    How many tells a second reach the receiver's sink, all nodes in one process: the median of the \
    rounds, with a thin line from the slowest to the fastest. Scales are logarithmic: equal distances are \
    equal ratios.\n\n\
    CPU is the whole process's per tell, sender and receiver. A ratio (×) is the median of the \
    rounds' ratios, which need not be the ratio of the medians: the rounds of all cases of one payload \
    are interleaved, so that whatever else the machine does hits all of them alike. Tells that came \
    behind one that was sent later are counted as inverted, over all rounds.";

pub(crate) struct Report {
    page: shared::Report,
    rows: Vec<Row>,
    /// Rows that are in a table already.
    shown: usize,
    tables: Vec<String>,
    unsound: bool,
}

impl Report {
    pub(crate) fn new() -> Self {
        let page =
            shared::Report::new("throughput", "Throughput and latency of cluster transports");
        Self { page, rows: Vec::new(), shown: 0, tables: Vec::new(), unsound: false }
    }

    /// Adds cases whose rounds were interleaved.
    pub(crate) fn add(&mut self, mut rows: Vec<Row>) {
        for n in 0..rows.len() {
            for k in 0..rows[n].ratios.len() {
                let name = &rows[n].ratios[k].against;
                let Some(base) = rows.iter().find(|row| row.name == *name) else { continue };
                let rates = ratio(&rows[n].rates, &base.rates).unwrap_or(0.0);
                let of = Some((rates, ratio(&rows[n].cpu, &base.cpu)));
                rows[n].ratios[k].of = of;
            }
        }
        for row in &rows {
            self.unsound |= row.ours && (row.inversions > 0 || row.lost > 0);
            self.page.figures(row.figures());
        }
        self.rows.append(&mut rows);
    }

    /// Adds figures, and a table of them.
    pub(crate) fn add_table(&mut self, title: &str, figures: Vec<Figure>) {
        let group = title.split(':').next().unwrap_or(title);
        self.end_group(&format!("{group}: rates"));
        let section = self.page.section(title, "");
        if let Some(delays) = charts::delays(&figures) {
            section.chart(chart::bars(&delays));
        }
        let table = table::figures(&figures);
        self.tables.push(format!("{title}\n{table}"));
        section.table(table);
        self.page.figures(figures);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.page.all_figures().is_empty()
    }

    /// Whether our transports lost and reordered nothing.
    pub(crate) fn is_sound(&self) -> bool {
        !self.unsound
    }

    /// The rows since the last group become a table.
    pub(crate) fn end_group(&mut self, title: &str) {
        let (first, rows) = (self.shown == 0, &self.rows[self.shown..]);
        self.shown = self.rows.len();
        if rows.is_empty() {
            return;
        }
        let table = table::rows(rows);
        self.tables.push(format!("{title}\n{table}"));
        let section = self.page.section(title, if first { RATES } else { "" });
        section.chart(chart::bars(&charts::rates(rows)));
        if let Some(cpu) = charts::cpu(rows) {
            section.chart(chart::bars(&cpu));
        }
        section.table(table);
    }

    pub(crate) fn print(&self) {
        for table in &self.tables {
            println!("\n{table}");
        }
        if let Some(targets) = self.targets() {
            println!("\ntargets\n{targets}");
        }
    }

    fn targets(&self) -> Option<Table> {
        let rows = targets::check(self.page.all_figures());
        let table = Table::new(["", "case", "figure", "measured", "of", "target"]);
        (!rows.is_empty()).then(|| rows.into_iter().fold(table, Table::row))
    }

    /// Writes the figures and the page; returns where.
    pub(crate) fn write(&mut self) -> std::io::Result<Written> {
        if let Some(table) = self.targets() {
            self.page.section("Targets", "What this crate is meant to reach.").table(table);
        }
        self.page.write()
    }
}

/// The median of the rounds' ratios.
fn ratio(own: &[f64], base: &[f64]) -> Option<f64> {
    let ratios: Vec<_> = own.iter().zip(base).map(|(own, base)| own / base).collect();
    (!ratios.is_empty()).then(|| median(ratios))
}
