//! Charts as SVG, drawn by `plotters`.

mod bars;
mod canvas;
mod decimate;
mod plot;
mod scale;
mod unit;

pub(crate) use bars::{Bar, Bars, bars};
pub(crate) use decimate::decimate;
pub(crate) use plot::{Plot, Series, distribution, lines, points};
pub(crate) use scale::Axis;
pub(crate) use unit::Unit;
