//! Percentiles of delays.

use std::time::Duration;

use hdrhistogram::Histogram;

/// The delay that `percent` of `delays` do not exceed, rounded up to four significant digits. Zero if there are none.
pub fn percentile(delays: impl IntoIterator<Item = Duration>, percent: f64) -> Duration {
    let mut histogram = Histogram::<u32>::new(4).unwrap();
    for delay in delays {
        histogram.record(delay.as_micros() as u64).unwrap();
    }
    Duration::from_micros(histogram.value_at_percentile(percent))
}
