//! The steps that every request passes, whatever its kind.

pub(crate) mod intercept;
pub(crate) mod nesting;
pub(crate) mod stats;
pub(crate) mod table;
