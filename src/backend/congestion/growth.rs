//! How fast the rate grows while the delay is short.

use super::delay::Delays;
use super::rates::{SLOW, STEPS_TO_DOUBLE};
use super::thresholds::SPARE;

/// In the startup, the rate grows by about this part in each round trip. Faster growth would build a longer queue before the
/// first decrease.
pub(super) const STARTUP: f64 = 0.75;

/// The rate grows by one step in a round trip plus this time. So a short round trip is only a small advantage.
const STEP_TIME: f64 = 0.07;
/// No step takes longer than this. Cubic too grows with time, and not only with round trips.
const LONGEST_STEP: f64 = 0.35;

/// The first step after a decrease. A decrease takes more from a faster flow, but a step does not give it as much more. So the rates
/// of several flows converge.
const FIRST_STEP: f64 = 24_000.0;

/// Jitter enlarges a step to at most this part of the rate.
const LARGEST_STEP: f64 = 0.15;

/// A [cautious](super::caution) step is this part of the rate.
const CAUTIOUS_STEP: f64 = 0.03;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Growth {
    /// The flow does not know the link yet, and grows fast.
    Startup,
    /// The next step is this many times the first one.
    Steps(f64),
}

impl Growth {
    /// Begins with `step`, if that is more than the first step from `rate`.
    pub(super) fn from_step(step: f64, rate: f64, delays: &Delays) -> Self {
        Self::Steps((step / first_step(rate, delays)).max(1.0))
    }

    /// Returns what `acked` bytes add to the `rate`. After the startup, no step is smaller than `least_step`.
    pub(super) fn on_ack(
        &mut self,
        acked: f64,
        rate: f64,
        rtt: f64,
        delays: &Delays,
        least_step: f64,
    ) -> Option<f64> {
        match self {
            _ if delays.is_long() => None,
            Self::Startup => Some(STARTUP * acked / (rtt + SPARE)),
            Self::Steps(_) if delays.are_falling() || delays.competition.yields() => None,
            Self::Steps(factor) => {
                // Bytes count, and not the clock, so that a flow grows only while it sends.
                let steps = acked / rate / LONGEST_STEP.min(rtt + STEP_TIME);
                *factor *= (steps / STEPS_TO_DOUBLE).min(1.0).exp2();
                Some(steps * least_step.max(*factor * first_step(rate, delays)))
            }
        }
    }
}

/// What `acked` bytes add to the rate of a cautious flow.
pub(super) fn cautious(acked: f64, rtt: f64) -> f64 {
    CAUTIOUS_STEP * acked / (rtt + STEP_TIME)
}

fn first_step(rate: f64, delays: &Delays) -> f64 {
    let usual = FIRST_STEP * (rate / SLOW).min(1.0).sqrt();
    (delays.roughness() * usual).min(LARGEST_STEP * rate).max(usual) + delays.competition.step(rate)
}
