//! Asks to the actor that each member of an `atomr::Cluster` exposes.

use std::sync::Arc;
use std::time::Duration;

use atomr_core::prelude::{Actor, Props, async_trait};
use cluster_quic::CallError;
use cluster_quic::atomr::{RemoteActors, ReplyTo};
use cluster_quic::errors::AssociationError;
use cluster_quic::observability::DeadLetter;
use serde_bytes::ByteBuf;

use super::Worker;
use crate::MEMBERS;
use crate::handlers::handle;
use crate::member::Context;
use crate::operation::{Cause, Failure, Kind, Operation, ensure};
use crate::payload::Request;

const PATH: &str = "/user/responder";

/// Longer than any outage that removes nobody. A reply that comes too late is a lost tell, which would fail the next flush.
const TIMEOUT: Duration = Duration::from_secs(29);

type Message = (ByteBuf, ReplyTo<ByteBuf>);

struct Responder(Arc<Context>);

#[async_trait]
impl Actor for Responder {
    type Msg = Message;

    async fn handle(&mut self, _: &mut atomr_core::actor::Context<Self>, (bytes, reply): Message) {
        reply.send(handle(&self.0, &bytes, Some(PATH)).answer().into());
    }
}

pub(crate) fn serve(actors: &RemoteActors, cx: &Arc<Context>) {
    let cx = Arc::clone(cx);
    let props = Props::create(move || Responder(Arc::clone(&cx)));
    actors.spawn(props, "responder").unwrap();
}

/// Whether `letter` is an ask or its reply. That loss is judged as the failure of the ask.
pub(crate) fn is_of_ask(letter: &DeadLetter<'_>) -> bool {
    [PATH, "/temp/ask"].contains(&letter.tell.target_path)
}

pub(super) async fn ask(mut worker: Worker, actors: RemoteActors) {
    loop {
        worker.rest(0, 300).await;
        let Worker { cx, random } = &mut worker;
        let (to, len, response) = (random.below(MEMBERS), random.below(2000), random.below(2000));
        let operation = Operation {
            limit: Some(TIMEOUT.as_secs_f64()),
            bytes: len + response,
            ..cx.operation(Kind::Ask, to)
        };
        let request = Request { id: operation.id, len, response, ..Request::default() };
        let responder =
            actors.handle_at::<Message>(&format!("{}{PATH}", cx.addresses[to])).unwrap();
        let reply = responder.ask(|reply| (request.encode().into(), reply), TIMEOUT);
        let ask =
            async { ensure(*reply.await.map_err(failure)? == request.answer(), "a wrong reply") };
        cx.attempt(operation, ask).await;
    }
}

/// An ask returns `Unreachable` in two cases in which a call has other errors.
fn failure(error: CallError) -> Failure {
    let cause = match &error {
        CallError::Unreachable { reason: AssociationError::Quarantined, .. } => None,
        CallError::Unreachable { reason: AssociationError::Goodbye, .. } => Some(Cause::Broken),
        CallError::Unreachable { .. } => Some(Cause::DeadlineOrRemoval),
        _ => None,
    };
    let failure = Failure::from(error);
    Failure { cause: cause.unwrap_or(failure.cause), ..failure }
}
