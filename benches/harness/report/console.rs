//! What is seen while a benchmark runs.

use std::fmt;
use std::io::{IsTerminal, Write};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use comfy_table::{CellAlignment, presets};

use super::html::Table;

/// How often a log gets a line of progress.
const LOGGED: Duration = Duration::from_secs(5);

/// Shows what is being done: in one line that is always replaced on a terminal, as a line every few
/// seconds in a log. The empty text clears the terminal's line.
pub fn progress(text: &str) {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    let mut out = std::io::stderr();
    if out.is_terminal() {
        let _ = write!(out, "\r\x1b[K{text}");
        let _ = out.flush();
    } else if !text.is_empty() {
        let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|last| last.elapsed() >= LOGGED) {
            *last = Some(Instant::now());
            let _ = writeln!(out, "{text}");
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_header(&self.headers).add_rows(&self.rows);
        for (n, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            if n > 0 && self.is_numeric(n) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        f.write_str(&table.trim_fmt())
    }
}
