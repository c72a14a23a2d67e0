//! Bars in groups. They lie, so that names and values stand beside them, however many there are.

use plotters::prelude::*;

use super::canvas::{FONT, colour, label, mark, svg};
use super::scale::{Axis, Scale};

#[derive(Debug, Clone)]
pub struct Bar {
    name: String,
    value: f64,
    range: Option<(f64, f64)>,
}

impl Bar {
    pub fn new(name: impl Into<String>, value: f64) -> Self {
        Self { name: name.into(), value, range: None }
    }

    /// The least and the most of what `value` sums up, drawn as a line.
    pub fn range(mut self, least: f64, most: f64) -> Self {
        self.range = Some((least, most));
        self
    }
}

/// What [`bars`] draws.
#[derive(Debug, Clone)]
pub struct Bars {
    title: String,
    axis: Axis,
    groups: Vec<(String, Vec<Bar>)>,
}

impl Bars {
    pub fn new(title: impl Into<String>, axis: Axis) -> Self {
        Self { title: title.into(), axis, groups: Vec::new() }
    }

    pub fn group(mut self, name: impl Into<String>, bars: Vec<Bar>) -> Self {
        self.groups.push((name.into(), bars));
        self
    }
}

/// A name has the same colour in all groups.
pub fn bars(chart: &Bars) -> String {
    let Bars { title, axis, groups } = chart;
    let all = || groups.iter().flat_map(|(_, bars)| bars);
    let mut names: Vec<&str> = Vec::new();
    for bar in all() {
        if !names.contains(&&*bar.name) {
            names.push(&bar.name);
        }
    }
    let letters = groups.iter().map(|group| group.0.len()).chain(all().map(|bar| bar.name.len()));
    let left = 8 * letters.max().unwrap_or(0) as i32 + 24;
    let ends = |bar: &Bar| bar.range.unwrap_or((bar.value, bar.value));
    // On a log axis the shortest bar needs a length too.
    let x = Scale::new(axis, all().map(ends).flat_map(|(least, most)| [least / 2.0, most]));
    let rows = (groups.len() + all().count() + 1) as u32;
    svg(title, 96 + 22 * rows, |area| {
        let (start, top) = (x.range.start, f64::from(rows));
        let mut chart = ChartBuilder::on(area)
            .margin_top(16)
            .margin_left(left)
            .margin_right(80)
            .x_label_area_size(48)
            .build_cartesian_2d(x.range.clone(), 0.0..top)?;
        let (mut mesh, tick) = (chart.configure_mesh(), |at: &f64| x.tick(*at));
        mesh.x_desc(x.label()).x_labels(x.ticks()).x_label_formatter(&tick);
        mesh.disable_y_mesh().max_light_lines(0).label_style(FONT).draw()?;
        let (plot, mut y) = (chart.plotting_area(), top);
        for (group, bars) in groups {
            y -= 1.0;
            let heading = Text::new(group.clone(), (-left, -4), (FONT.0, FONT.1, FontStyle::Bold));
            plot.draw(&(EmptyElement::at((start, y)) + heading))?;
            for bar in bars {
                y -= 1.0;
                let (least, most) = ends(bar);
                let [least, end, most] = [least, bar.value, most].map(|v| x.coordinate(v));
                let colour = colour(names.iter().position(|name| *name == bar.name).unwrap_or(0));
                plot.draw(&Rectangle::new([(start, y + 0.36), (end, y - 0.36)], colour.filled()))?;
                if bar.range.is_some() {
                    plot.draw(&ErrorBar::new_horizontal(y, least, end, most, BLACK.filled(), 6))?;
                }
                label(&chart, (start, y), (12 - left, -5), &bar.name)?;
                label(&chart, (most.max(end), y), (7, -5), &axis.unit.format(bar.value))?;
            }
        }
        for (value, text) in &axis.marks {
            mark(&mut chart, [top, 0.0].map(|y| (x.coordinate(*value), y)), text)?;
        }
        Ok(())
    })
}
