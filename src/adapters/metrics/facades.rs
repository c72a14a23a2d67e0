//! Writes to both versions of the `metrics` facade. Each has a global recorder of its own, and an exporter installs only one.

use super::table::{self, Kind, Metric, Unit};

/// A label's name and value.
pub(super) type Label = (String, String);

#[derive(Clone, Copy)]
pub(super) enum Value {
    Counter(u64),
    Gauge(f64),
    /// So many samples of this value, for a histogram.
    Samples(usize, f64),
}

/// Runs the block once for each version, which it names `$facade`.
macro_rules! for_each_version {
    ($facade:ident, $block:block) => {{
        {
            use ::metrics as $facade;
            $block
        }
        use ::metrics_0_25 as $facade;
        $block
    }};
}

pub(super) fn record(metric: &Metric, labels: &[Label], value: Value) {
    for_each_version!(facade, {
        let labels = labels.iter().cloned().map(|(name, value)| facade::Label::new(name, value));
        let key = facade::Key::from_parts(metric.name, Vec::from_iter(labels));
        let module = Some("cluster_quic::adapters::metrics");
        let metadata = facade::Metadata::new("cluster_quic", facade::Level::INFO, module);
        facade::with_recorder(|recorder| match value {
            Value::Counter(value) => recorder.register_counter(&key, &metadata).absolute(value),
            Value::Gauge(value) => recorder.register_gauge(&key, &metadata).set(value),
            Value::Samples(count, value) => {
                recorder.register_histogram(&key, &metadata).record_many(value, count)
            }
        });
    });
}

pub(super) fn describe() {
    for metric in table::ALL {
        for_each_version!(facade, {
            let unit = Some(match metric.unit {
                Unit::Count => facade::Unit::Count,
                Unit::Bytes => facade::Unit::Bytes,
                Unit::Seconds => facade::Unit::Seconds,
            });
            let (name, help) = (metric.name.into(), metric.help.into());
            facade::with_recorder(|recorder| match metric.kind {
                Kind::Counter => recorder.describe_counter(name, unit, help),
                Kind::Histogram => recorder.describe_histogram(name, unit, help),
                _ => recorder.describe_gauge(name, unit, help),
            });
        });
    }
}
