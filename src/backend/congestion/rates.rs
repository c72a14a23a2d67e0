//! What several rules share about rates and their growth.

/// Below this rate a flow is slow. Its first step is smaller, because the steps of many slow flows add up to a long queue.
pub(super) const SLOW: f64 = 1_000_000.0;

/// The step doubles after this many steps, so that the flow finds any rate within seconds.
pub(super) const STEPS_TO_DOUBLE: f64 = 2.0;
