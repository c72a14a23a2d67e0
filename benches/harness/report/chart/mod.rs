//! Charts as SVG, drawn by `plotters`.

mod bars;
mod canvas;
mod decimate;
mod plot;
mod scale;
mod unit;

pub use bars::{Bar, Bars, bars};
pub use decimate::decimate;
pub use plot::{Plot, Series, distribution, lines, points};
pub use scale::Axis;
pub use unit::Unit;
