//! The changes of delay that count, in seconds.

/// On an even link without other flows, the delay has risen if it stays this far above the base.
pub(super) const TOLERANCE: f64 = 0.0015;

/// Jitter adds this many times its size to the tolerance.
pub(super) const JITTER_TOLERANCE: f64 = 0.33;

/// A delay that changes by less than this has stayed the same.
pub(super) const FLAT: f64 = 0.0005;

/// The window allows for acknowledgements that are late by this time.
pub(super) const SPARE: f64 = 0.008;
