//! Tracks how deep a call or byte stream is nested in the handlers of others, and in their outgoing interceptors.

use crate::wire::bidi::{MAX_DEPTH, Tier};

tokio::task_local! {
    /// The tier of what the running handler serves.
    static HANDLER: Tier;
    static HOOKS: u8;
}

/// Runs a handler.
pub(crate) fn serve<F: Future>(tier: Tier, handler: F) -> impl Future<Output = F::Output> {
    HANDLER.scope(tier, handler)
}

/// The tier of a call or stream that the running task begins; `None` past [`MAX_DEPTH`].
pub(crate) fn enter() -> Option<Tier> {
    let depth = HANDLER.try_with(|tier| match tier {
        Tier::Depth(depth) => depth + 1,
        Tier::Spare | Tier::Reserved => 1,
    });
    Some(depth.unwrap_or(0)).filter(|depth| *depth <= MAX_DEPTH).map(Tier::Depth)
}

/// In how many outgoing interceptors the running code is.
pub(crate) fn hooks() -> u8 {
    HOOKS.try_with(|hooks| *hooks).unwrap_or(0)
}

/// Runs a step of the outgoing interceptor of a request that was made in so many others.
pub(super) fn in_hook<T>(outer: u8, step: impl FnOnce() -> T) -> T {
    HOOKS.sync_scope(outer + 1, step)
}
