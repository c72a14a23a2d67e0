//! The jitter of a backoff.

use std::time::Duration;

use super::random::SplitMix64;

/// A random time between half of `full` and all of it.
pub(crate) fn jittered(full: Duration, random: &mut SplitMix64) -> Duration {
    let unit = (random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
    full.mul_f64(0.5 + 0.5 * unit)
}
