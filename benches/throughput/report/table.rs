//! Tables, for the console and for the page.

use kit::bench::report::{Figure, Table, grouped, list};

use super::row::Row;

/// Cases as the rows of a table.
pub(super) fn rows(rows: &[Row]) -> Table {
    let mut ratios = Vec::new();
    for ratio in rows.iter().flat_map(|row| &row.ratios) {
        if !ratios.contains(&ratio.column) {
            ratios.push(ratio.column);
        }
    }
    let mut table = Table::new(["case", "msg/s", "min-max", "MB/s", "CPU ns"]);
    table.headers.extend(ratios.iter().map(|column| format!("x {column}")));
    table.headers.extend(["inverted".into(), "lost".into()]);
    rows.iter().map(|row| cells(row, &ratios)).fold(table, Table::row)
}

fn cells(row: &Row, ratios: &[&str]) -> Vec<String> {
    let (min, max) = row.bounds();
    let mut cells = vec![
        row.name.clone(),
        grouped(row.rate()),
        format!("{}-{}", grouped(min), grouped(max)),
        format!("{:.1}", row.megabytes),
        row.cpu().map_or("-".into(), grouped),
    ];
    for column in ratios {
        let ratio = row.ratios.iter().find(|ratio| ratio.column == *column);
        let rates = ratio.and_then(|ratio| ratio.of).map(|(rates, _)| format!("{rates:.2}"));
        cells.push(rates.unwrap_or_default());
    }
    cells.extend([row.inversions.to_string(), row.lost.to_string()]);
    cells
}

/// A row for each metric if there is but one case. Otherwise a row for each case; a column for each metric, and for what it is compared with.
pub(super) fn figures(figures: &[Figure]) -> Table {
    if let Some(first) = figures.first().filter(|f| figures.iter().all(|g| g.case == f.case)) {
        return figures.iter().fold(Table::new([&first.case, "value", "unit"]), |table, figure| {
            let Figure { metric, unit, value, .. } = figure;
            table.row([metric, &number(*value), unit])
        });
    }
    // A column has one unit.
    if figures.iter().any(|f| figures.iter().any(|g| f.metric == g.metric && f.unit != g.unit)) {
        return list(figures);
    }
    let (mut cases, mut columns) = (Vec::new(), Vec::new());
    for figure in figures {
        if !cases.contains(&&figure.case) {
            cases.push(&figure.case);
        }
        let column = (&figure.metric, format!("{}, {}", figure.metric, figure.unit), false);
        let ratio = figure.against.as_ref();
        let ratio = ratio.map(|(against, _)| (&figure.metric, format!("× {against}"), true));
        for column in std::iter::once(column).chain(ratio) {
            if !columns.contains(&column) {
                columns.push(column);
            }
        }
    }
    // A ratio stands beside what it is of, also if the first case has none.
    let place = |metric: &String| figures.iter().position(|figure| figure.metric == *metric);
    columns.sort_by_key(|(metric, _, is_ratio)| (place(metric), *is_ratio));
    let headers = columns.iter().map(|(_, header, _)| header.clone());
    let table = Table::new(std::iter::once("case".to_owned()).chain(headers));
    cases.into_iter().fold(table, |table, case| {
        let cells = columns.iter().map(|(metric, _, is_ratio)| {
            let figure = figures.iter().find(|f| f.case == *case && f.metric == **metric);
            let value = match (figure, is_ratio) {
                (Some(figure), true) => figure.against.as_ref().map(|(_, ratio)| *ratio),
                (figure, _) => figure.map(|figure| figure.value),
            };
            value.map_or("–".to_owned(), number)
        });
        table.row(std::iter::once(case.clone()).chain(cells))
    })
}

fn number(value: f64) -> String {
    if value < 1000.0 { format!("{value:.2}") } else { grouped(value) }
}
