//! Lets an application log with `log` instead of `tracing`. While there is no subscriber, `tracing` passes its events to `log`.

use tracing::level_filters::LevelFilter;

pub(crate) fn has_subscriber() -> bool {
    LevelFilter::current() != LevelFilter::OFF
}

/// A span at ERROR level, so that no filter removes it from the lines within. There is none without a subscriber, because `log`
/// would show each new span as an error.
macro_rules! unfiltered_span {
    ($($span:tt)+) => {
        match $crate::util::logging::has_subscriber() {
            true => tracing::error_span!($($span)+),
            false => tracing::Span::none(),
        }
    };
}
pub(crate) use unfiltered_span;
