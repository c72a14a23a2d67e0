//! Calls to any member, and quorums.

use cluster_quic::group::Group;
use serde_bytes::ByteBuf;

use super::Worker;
use super::calls::{DEADLINE, request};
use crate::MEMBERS;
use crate::handlers::{HEDGED, METHOD};
use crate::operation::{Failure, Kind, Operation, ensure};
use crate::payload::Request;

pub(crate) const QUORUM: usize = 3;

/// `members` are those of the membership, and `replicas` are all that there should be.
pub(super) async fn run(mut worker: Worker, members: Group, replicas: Group) {
    loop {
        worker.rest(0, 300).await;
        let Worker { cx, random } = &mut worker;
        let (own, kind) =
            (cx.life.member, random.pick(&[Kind::AnyCall, Kind::HedgedCall, Kind::Quorum]));
        let request =
            Request { len: random.below(2000), response: random.below(2000), ..request(random) };
        let operation = Operation {
            also: (0..MEMBERS).map(|other| (own, other)).collect(),
            limit: Some(DEADLINE.as_secs_f64()),
            takes: request.delay.as_secs_f64(),
            ..cx.operation(kind, own)
        };
        let request = Request { id: operation.id, ..request };
        let bytes = ByteBuf::from(request.encode());
        let waits = random.chance(0.5);
        let call = async {
            let quorum = replicas.quorum(QUORUM, METHOD, &bytes);
            let quorum = if waits { quorum.wait_for_ready() } else { quorum };
            let responses = match kind {
                Kind::AnyCall => vec![members.any(METHOD, &bytes).await?],
                Kind::HedgedCall => vec![members.owners(&bytes, 3).any(HEDGED, &bytes).await?],
                _ => match quorum.await {
                    Ok(responses) => responses.into_iter().map(|(_, response)| response).collect(),
                    Err(mut partial) => {
                        return Err(Failure {
                            unhandled: false,
                            ..partial.missing.remove(0).1.into()
                        });
                    }
                },
            };
            ensure(
                responses.iter().all(|response| **response == request.answer()),
                "a wrong response",
            )
        };
        cx.attempt(operation, call).await;
    }
}
