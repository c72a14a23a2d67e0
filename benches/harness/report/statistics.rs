//! Numbers: summed up, and written for people.

use hdrhistogram::Histogram;

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        n if n % 2 == 1 => values[n / 2],
        n => f64::midpoint(values[n / 2 - 1], values[n / 2]),
    }
}

/// The median of the ratios of interleaved rounds. It need not be the ratio of the medians.
pub fn median_ratio<T>(own: &[T], base: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    median(own.iter().zip(base).map(|(own, base)| figure(own) / figure(base)).collect())
}

/// The value that `percent` of `values` do not exceed, rounded up to four significant digits; NaN if there are none.
pub fn percentile(values: &[f64], percent: f64) -> f64 {
    const SCALE: f64 = 1e9;
    let mut histogram = Histogram::<u32>::new(4).expect("a valid precision");
    for value in values {
        histogram.record((value * SCALE) as u64).expect("a finite value");
    }
    if values.is_empty() { f64::NAN } else { histogram.value_at_percentile(percent) as f64 / SCALE }
}

/// `1234567` as `1 234 567`.
pub fn grouped(value: f64) -> String {
    let text = format!("{value:.0}");
    let (sign, digits) = text.strip_prefix('-').map_or(("", &*text), |digits| ("-", digits));
    let mut out = String::from(sign);
    for (n, digit) in digits.chars().enumerate() {
        if n > 0 && (digits.len() - n).is_multiple_of(3) && digit.is_ascii_digit() {
            out.push(' ');
        }
        out.push(digit);
    }
    out
}

/// A table cell, with fewer decimals for larger values.
pub fn number(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        _ => grouped(value),
    }
}
