//! Writes to the recorder of the `metrics` facade.

use metrics::{Key, Label, Level, Metadata, with_recorder};

use super::table::{self, Kind, Metric};

const METADATA: Metadata<'_> =
    Metadata::new("cluster_quic", Level::INFO, Some("cluster_quic::adapters::metrics"));

#[derive(Clone, Copy)]
pub(super) enum Value {
    Counter(u64),
    Gauge(f64),
    /// So many samples of this value, for a histogram.
    Samples(usize, f64),
}

pub(super) fn record(metric: &Metric, labels: Vec<Label>, value: Value) {
    let key = Key::from_parts(metric.name, labels);
    with_recorder(|recorder| match value {
        Value::Counter(value) => recorder.register_counter(&key, &METADATA).absolute(value),
        Value::Gauge(value) => recorder.register_gauge(&key, &METADATA).set(value),
        Value::Samples(count, value) => {
            recorder.register_histogram(&key, &METADATA).record_many(value, count)
        }
    });
}

pub(super) fn describe() {
    for metric in table::ALL {
        let (name, unit, help) = (metric.name.into(), Some(metric.unit), metric.help.into());
        with_recorder(|recorder| match metric.kind {
            Kind::Counter => recorder.describe_counter(name, unit, help),
            Kind::Histogram => recorder.describe_histogram(name, unit, help),
            _ => recorder.describe_gauge(name, unit, help),
        });
    }
}
