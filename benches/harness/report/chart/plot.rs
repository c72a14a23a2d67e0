//! Charts with two axes.

use plotters::prelude::*;

use super::canvas::{FONT, WIDTH, colour, label, mark, svg};
use super::decimate::decimate;
use super::scale::{Axis, Scale};
use super::unit::Unit;

/// What a chart with two axes has beside its series.
#[derive(Debug, Clone)]
pub struct Plot {
    title: String,
    x: Axis,
    y: Axis,
}

impl Plot {
    pub fn new(title: impl Into<String>, x: Axis, y: Axis) -> Self {
        Self { title: title.into(), x, y }
    }
}

/// Values under a name: points `(x, y)` for [`lines`] and [`points`], samples for [`distribution`].
#[derive(Debug, Clone)]
pub struct Series<T> {
    name: String,
    values: Vec<T>,
    colour: Option<usize>,
}

impl<T> Series<T> {
    pub fn new(name: impl Into<String>, values: Vec<T>) -> Self {
        Self { name: name.into(), values, colour: None }
    }

    /// The colour, counted from 0. By default it is the place among the series:
    /// to be given where a chart has not all of those that others on the page have.
    pub fn colour(mut self, colour: usize) -> Self {
        self.colour = Some(colour);
        self
    }
}

/// Joins the points in their order. One that is not finite is a gap.
pub fn lines(plot: &Plot, series: &[Series<(f64, f64)>]) -> String {
    draw(plot, series, false)
}

/// Like [`lines`], with a dot at each point.
pub fn points(plot: &Plot, series: &[Series<(f64, f64)>]) -> String {
    draw(plot, series, true)
}

/// The share of samples at or above each value of `axis`, down to one in a thousand.
pub fn distribution(title: &str, axis: Axis, series: &[Series<f64>]) -> String {
    let steps = series.iter().map(|Series { name, values, colour }| {
        let mut sorted: Vec<_> = values.iter().copied().filter(|v| v.is_finite()).collect();
        sorted.sort_by(f64::total_cmp);
        let share = |n: usize| 1.0 - n as f64 / sorted.len() as f64;
        let steps =
            sorted.iter().enumerate().flat_map(|(n, v)| [(*v, share(n)), (*v, share(n + 1))]);
        Series { name: name.clone(), values: steps.collect(), colour: *colour }
    });
    let share = Axis::log("share of samples at or above", Unit::Share).range(0.001, 1.0);
    lines(&Plot::new(title, axis, share), &steps.collect::<Vec<_>>())
}

fn draw(plot: &Plot, series: &[Series<(f64, f64)>], dots: bool) -> String {
    let all = || series.iter().flat_map(|series| &series.values);
    let x = Scale::new(&plot.x, all().map(|point| point.0));
    let y = Scale::new(&plot.y, all().map(|point| point.1));
    let pixel = (x.range.end - x.range.start) / f64::from(WIDTH);
    svg(&plot.title, 440, |area| {
        let mut chart = ChartBuilder::on(area)
            .margin_top(16)
            .margin_right(200)
            .x_label_area_size(48)
            .y_label_area_size(80)
            .build_cartesian_2d(x.range.clone(), y.range.clone())?;
        let mut mesh = chart.configure_mesh();
        let (x_tick, y_tick) = (|at: &f64| x.tick(*at), |at: &f64| y.tick(*at));
        mesh.x_desc(x.label()).x_labels(x.ticks()).x_label_formatter(&x_tick);
        mesh.y_desc(y.label()).y_labels(y.ticks()).y_label_formatter(&y_tick);
        mesh.max_light_lines(0).label_style(FONT).draw()?;
        // The first series matters most, so it is drawn last, on top.
        for (n, series) in series.iter().enumerate().rev() {
            let style = colour(series.colour.unwrap_or(n)).filled().stroke_width(2);
            for part in series.values.split(|(x, y)| !x.is_finite() || !y.is_finite()) {
                let part: Vec<_> =
                    part.iter().map(|p| (x.coordinate(p.0), y.coordinate(p.1))).collect();
                let line = LineSeries::new(decimate(&part, pixel), style);
                chart.draw_series(line.point_size(if dots { 4 } else { 0 }))?;
            }
            // The legend of `plotters` would cover the data.
            let (corner, down) = ((x.range.end, y.range.end), 22 * n as i32);
            let key = Rectangle::new([(14, down + 3), (32, down + 8)], style);
            chart.plotting_area().draw(&(EmptyElement::at(corner) + key))?;
            label(&chart, corner, (38, down), &series.name)?;
        }
        for (value, text) in &plot.x.marks {
            mark(
                &mut chart,
                [y.range.end, y.range.start].map(|y| (x.coordinate(*value), y)),
                text,
            )?;
        }
        for (value, text) in &plot.y.marks {
            mark(
                &mut chart,
                [x.range.start, x.range.end].map(|x| (x, y.coordinate(*value))),
                text,
            )?;
        }
        Ok(())
    })
}
