//! Tracks how deep a call or byte stream is nested in the handlers of others, and in their outgoing interceptors.

use std::cell::RefCell;

use crate::node_state::memory::Charge;
use crate::wire::bidi::{MAX_DEPTH, Tier};

tokio::task_local! {
    static HANDLER: Scope;
    static HOOKS: u8;
}

struct Scope {
    /// The tier of what the handler serves.
    tier: Tier,
    /// The memory that its request takes.
    request: RefCell<Option<Charge>>,
}

/// Runs a handler, which holds the memory of its request.
pub(crate) fn serve<F: Future>(
    tier: Tier,
    request: Option<Charge>,
    handler: F,
) -> impl Future<Output = F::Output> {
    HANDLER.scope(Scope { tier, request: request.into() }, handler)
}

/// The tier of a call or stream that the running task begins; `None` past [`MAX_DEPTH`].
pub(crate) fn enter() -> Option<Tier> {
    let depth = HANDLER.try_with(|scope| {
        if matches!(scope.tier, Tier::Depth(1..) | Tier::Spare) {
            // Nested calls of all depths share one overdraft, so this one must not occupy it while it waits.
            if let Some(request) = &mut *scope.request.borrow_mut() {
                request.leave_overdraft();
            }
        }
        match scope.tier {
            Tier::Depth(depth) => depth + 1,
            Tier::Spare | Tier::Reserved => 1,
        }
    });
    Some(depth.unwrap_or(0)).filter(|depth| *depth <= MAX_DEPTH).map(Tier::Depth)
}

/// In how many outgoing interceptors the running code is.
pub(crate) fn hooks() -> u8 {
    HOOKS.try_with(|hooks| *hooks).unwrap_or(0)
}

/// Runs the outgoing interceptor of a request that was made in so many others.
pub(super) fn in_hook<F: Future>(outer: u8, hook: F) -> impl Future<Output = F::Output> {
    HOOKS.scope(outer + 1, hook)
}
