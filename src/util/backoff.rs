//! Exponential backoff with jitter.

use std::time::Duration;

use super::random::SplitMix64;

/// The `first` pause, doubled so many `times`.
pub(crate) fn doubled(first: Duration, times: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times))
}

/// A random time between half of `full` and all of it.
pub(crate) fn jittered(full: Duration, random: &mut SplitMix64) -> Duration {
    let unit = (random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
    full.mul_f64(0.5 + 0.5 * unit)
}
