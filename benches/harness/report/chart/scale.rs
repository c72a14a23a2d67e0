//! Axes: from values to places.

use std::ops::Range;

use super::unit::Unit;

/// Of a chart: its name, what the values are, and marks at values that matter.
#[derive(Debug, Clone)]
pub struct Axis {
    pub(super) label: String,
    pub(super) unit: Unit,
    pub(super) log: bool,
    pub(super) marks: Vec<(f64, String)>,
    range: Option<(f64, f64)>,
}

impl Axis {
    /// From zero, or from the least value if that is negative.
    pub fn linear(label: impl Into<String>, unit: Unit) -> Self {
        Self { label: label.into(), unit, log: false, marks: Vec::new(), range: None }
    }

    /// What is not positive is drawn at the least value that the axis has.
    pub fn log(label: impl Into<String>, unit: Unit) -> Self {
        Self { log: true, ..Self::linear(label, unit) }
    }

    /// A labelled line across the chart: a target, or the delay that the network itself has.
    pub fn mark(mut self, value: f64, label: impl Into<String>) -> Self {
        self.marks.push((value, label.into()));
        self
    }

    /// These bounds, instead of those of the data; what is outside is drawn at them.
    pub fn range(mut self, least: f64, most: f64) -> Self {
        self.range = Some((least, most));
        self
    }
}

/// An axis with bounds. Coordinates on a log axis are exponents, so all charts have one type in `plotters`.
pub(super) struct Scale<'a> {
    axis: &'a Axis,
    pub(super) range: Range<f64>,
}

impl<'a> Scale<'a> {
    /// Wide enough for the values and the marks; whole decades on a log axis.
    pub(super) fn new(axis: &'a Axis, values: impl Iterator<Item = f64>) -> Self {
        let values = match axis.range {
            Some((least, most)) => vec![least, most],
            None => values.chain(axis.marks.iter().map(|mark| mark.0)).collect(),
        };
        let all = values.iter().map(|v| if axis.log { v.log10() } else { *v });
        let all = all.filter(|v| v.is_finite());
        let [least, most] = [f64::min, f64::max].map(|of| all.clone().reduce(of).unwrap_or(0.0));
        let (start, end) =
            if axis.log { (least.floor(), most.ceil()) } else { (least.min(0.0), most) };
        Self { axis, range: start..if end > start { end } else { start + 1.0 } }
    }

    pub(super) fn coordinate(&self, value: f64) -> f64 {
        let value = if self.axis.log { value.log10() } else { value };
        value.max(self.range.start).min(self.range.end)
    }

    /// The most ticks to draw: one per decade on a log axis.
    pub(super) fn ticks(&self) -> usize {
        if self.axis.log { ((self.range.end - self.range.start) as usize + 1).min(10) } else { 10 }
    }

    pub(super) fn tick(&self, at: f64) -> String {
        self.axis.unit.format(if self.axis.log { 10_f64.powf(at) } else { at })
    }

    pub(super) fn label(&self) -> String {
        self.axis.label.clone() + if self.axis.log { " (log scale)" } else { "" }
    }
}
