//! What surrounds the handler of a subscription or a typed stream: its deadline, the interceptor and the metrics.

use crate::peer::Peer;
use crate::request::intercept::{Failure, RequestKind, Stopped, intercept};
use crate::request::stats::Side;
use crate::rpc::frame::{DEADLINE_PASSED, Kind, SHUTTING_DOWN};
use crate::tasks::until;
use crate::tell::handler::{PANICKED, finish};

/// Runs `handler` for a request `from` a peer. Returns the last frame to send, unless the handler has sent one.
pub(crate) async fn serve<F: Future<Output = Result<(), Failure>>>(
    request: (RequestKind, &str),
    from: Peer,
    handler: impl FnOnce(Peer) -> F,
) -> Option<(Kind, String)> {
    let begin = from.0.handlers.upgrade();
    let begin =
        begin.map(|own| (own.stats.begin(Side::Server, Some(request.1)), own.incoming.get()));
    let Some((mut measured, hook)) = begin else {
        return Some((Kind::NoHandler, SHUTTING_DOWN.into()));
    };
    let context = from.context().clone();
    let handle = |context| finish(|| handler(from.clone().with_received(context)));
    let outcome = |outcome: &Option<_>| outcome.unwrap_or(Err(Failure::FAILED));
    let served =
        until(context.deadline(), intercept(hook, request, &from, context, handle, outcome));
    let (outcome, last) = match served.await {
        Some(Ok(Some(outcome))) => (outcome, None),
        Some(Ok(None)) => (Err(Failure::FAILED), Some((Kind::Failed, PANICKED.into()))),
        Some(Err(Stopped::Refused(text))) => (Err(Failure::REFUSED), Some((Kind::Refused, text))),
        Some(Err(Stopped::Abandoned(text))) => (Err(Failure::FAILED), Some((Kind::Failed, text))),
        None => (Err(Failure::DEADLINE), Some((Kind::Failed, DEADLINE_PASSED.into()))),
    };
    measured.end(outcome);
    last
}
