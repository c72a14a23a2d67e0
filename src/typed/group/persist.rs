//! Repeats a call to one member through its restart, for [`wait_for_ready`](super::GroupCall::wait_for_ready).

use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::call::{Attempt, Declaration, Encoded, Terms};
use crate::identity::Side;
use crate::messaging::rpc::call::FailFast;
use crate::typed::retry::{Cause, Retries};
use crate::typed::{MethodError, Repeat};
use crate::wire::address::Address;

/// The call to `member` of a request that goes to all members.
pub(super) fn call<D: Declaration>(
    declaration: D,
    terms: &Terms,
    member: &Address,
    request: &Arc<Encoded>,
) -> Attempt<D::Response, D::Error> {
    let mut attempt = declaration.attempt(terms, member, request);
    if terms.attempts.fail_fast != FailFast::Never {
        return attempt;
    }
    let is_idempotent = declaration.describe().1.is_some_and(|repeat| repeat != Repeat::Never);
    let (terms, member, request) = (terms.clone(), member.clone(), Arc::clone(request));
    Box::pin(async move {
        let mut retries = Retries::new(is_idempotent);
        loop {
            let error = match attempt.await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let (cause, now) = (Cause::of(&error), Instant::now());
            let is_own_end =
                matches!(error, MethodError::Call { shutting_down: Some(Side::Us), .. });
            if is_own_end || !matches!(cause, Cause::Absent | Cause::Lost) {
                return Err(error);
            }
            terms.balancer(|balancer| {
                retries.on_failure(cause, &mut balancer.budget, now.into_std())
            });
            match retries.pause(0) {
                Some(pause) if retries.may_start(0) && now + pause < terms.attempts.deadline => {
                    sleep(pause).await;
                }
                _ => return Err(error),
            }
            attempt = declaration.attempt(&terms, &member, &request);
        }
    })
}
