//! What a figure is meant to reach. A miss does not fail the run, because figures vary on a shared machine.

use super::number;

#[derive(Debug, Clone, Copy)]
pub enum Target {
    AtLeast(f64),
    AtMost(f64),
}

/// A table cell with the value, and whether it meets its target.
pub fn judged(value: f64, target: Option<Target>) -> String {
    let (sign, limit, met) = match target {
        Some(Target::AtLeast(limit)) => ('≥', limit, value >= limit),
        Some(Target::AtMost(limit)) => ('≤', limit, value <= limit),
        None => return number(value),
    };
    format!("{} ({sign} {limit}: {})", number(value), if met { "met" } else { "MISSED" })
}
