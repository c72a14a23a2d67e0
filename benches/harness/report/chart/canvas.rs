//! What all charts share: size, title, colours and marks.

use plotters::coord::Shift;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

pub(super) const WIDTH: u32 = 960;
pub(super) const FONT: (&str, u32) = ("sans-serif", 16);

pub(super) type Drawn = Result<(), DrawingAreaErrorKind<std::io::Error>>;
type Chart<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;

pub(super) fn svg(
    title: &str,
    height: u32,
    draw: impl FnOnce(&DrawingArea<SVGBackend<'_>, Shift>) -> Drawn,
) -> String {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
        area.draw(&Text::new(title, (0, 4), (FONT.0, 20, FontStyle::Bold)))
            .and_then(|()| draw(&area.margin(32, 0, 0, 0)))
            .expect("writing to a string does not fail");
    }
    svg.trim_end().into()
}

/// The palette of Okabe and Ito, which the colour-blind can tell apart.
pub(super) fn colour(n: usize) -> RGBColor {
    let all = [0x0072b2, 0xd55e00, 0x009e73, 0xcc79a7, 0xe69f00, 0x56b4e9, 0x808080, 0xb8a900];
    let [_, red, green, blue] = u32::to_be_bytes(all[n % all.len()]);
    RGBColor(red, green, blue)
}

/// Writes `text` at an offset in pixels from a point.
pub(super) fn label(
    chart: &Chart<'_, '_>,
    at: (f64, f64),
    offset: (i32, i32),
    text: &str,
) -> Drawn {
    chart.plotting_area().draw(&(EmptyElement::at(at) + Text::new(text.to_owned(), offset, FONT)))
}

/// A dashed line with a label at its start.
pub(super) fn mark(chart: &mut Chart<'_, '_>, line: [(f64, f64); 2], text: &str) -> Drawn {
    chart.draw_series(DashedLineSeries::new(line, 6, 4, BLACK.into()))?;
    label(chart, line[0], (6, -14), text)
}
