//! Tells, flushes, broadcasts and gossip.

use std::time::Duration;

use cluster_quic::RemoteTell;
use cluster_quic::errors::FlushError;
use serde_bytes::ByteBuf;
use tokio::time::{sleep, timeout};

use super::Worker;
use super::calls::DEADLINE;
use crate::MEMBERS;
use crate::handlers::{
    BROADCAST, GOSSIP, HOOK_LIMIT, REFUSE, REPLY, TELL, TIME_OUT, TOPIC, asking,
};
use crate::journal::Entry;
use crate::operation::{Cause, Failure, Kind, Operation, Outcome};
use crate::payload::{Request, size};
use crate::slow_topic;

const GOSSIP_PERIOD: Duration = Duration::from_millis(500);

/// A tell or flush that takes longer is dropped, so that tells go on during an outage.
const PATIENCE: Duration = Duration::from_secs(3);

/// Sends a few tells, and flushes at once or later.
pub(super) async fn tell_and_flush(mut worker: Worker, to: usize) {
    let cx = worker.cx.clone();
    // Since when no flush has ended, and whether a handler is to fail in that time.
    let (mut since, mut failure) = (cx.journal.now(), false);
    loop {
        for _ in 0..worker.random.between(1, 4) {
            let fails = worker.random.chance(0.03);
            let accepted = timeout(PATIENCE, tell(&mut worker, to, fails)).await;
            failure |= fails && accepted == Ok(true);
        }
        if worker.random.chance(0.5) {
            worker.rest(0, 300).await;
        }
        let kind = if failure { Kind::FlushOfFailure } else { Kind::Flush };
        let takes =
            if (cx.life.member, to) == slow_topic::PAIR { slow_topic::BACKLOG } else { 0.0 };
        let operation = Operation { since, takes, ..cx.operation(kind, to) };
        let began = operation.began;
        let flush = async {
            match cx.node.upgrade().unwrap().flush(&cx.addresses[to]).await {
                Ok(()) if failure => Err(Failure::new(Cause::Wrong, "Ok after a failed handler")),
                Err(FlushError::Lost { .. }) if failure => Ok(()),
                result => Ok(result?),
            }
        };
        if timeout(PATIENCE, cx.attempt(operation, flush)).await.is_ok() {
            (since, failure) = (began, false);
        }
        worker.rest(200, 1000).await;
    }
}

/// Returns whether the tell was accepted.
async fn tell(worker: &mut Worker, to: usize, fails: bool) -> bool {
    let Worker { cx, random } = worker;
    let operation = Operation { bytes: size(random), ..cx.operation(Kind::Tell, to) };
    // A tell that is to fail may leave that to an interceptor.
    let action = fails.then(|| random.pick(&[REFUSE, TIME_OUT, ""]));
    let node = &action.map_or_else(|| cx.node.clone(), |action| asking(&cx.node, action));
    let delay = if action == Some(TIME_OUT) { 5 * HOOK_LIMIT } else { Duration::ZERO };
    let request =
        Request { id: operation.id, len: operation.bytes, fails, delay, ..Request::default() };
    let form = random.below(if fails || to == cx.life.member { 2 } else { 5 });
    let (address, bytes) = (&cx.addresses[to], request.encode());
    let raw = |bytes| RemoteTell::new(TELL, "", bytes);
    let send = async {
        match form {
            0 => TOPIC.tell(node, address, &bytes.into())?,
            1 => TOPIC.tell_when_ready(node, address, &bytes.into()).await?,
            2 => cx.peer(to).tell(raw(bytes))?,
            3 => cx.peer(to).tell(raw(bytes).with_sender(REPLY))?,
            _ => cx.peer(to).tell_when_ready(raw(bytes)).await?,
        }
        Ok(())
    };
    cx.attempt(operation, send).await.is_some()
}

pub(super) async fn broadcast(mut worker: Worker) {
    let cx = worker.cx.clone();
    loop {
        worker.rest(1000, 4000).await;
        let operation = Operation {
            also: (0..MEMBERS).map(|to| (cx.life.member, to)).collect(),
            limit: Some(DEADLINE.as_secs_f64()),
            bytes: size(&mut worker.random),
            ..cx.operation(Kind::Broadcast, 0)
        };
        let request = Request { id: operation.id, len: operation.bytes, ..Request::default() };
        let failed = BROADCAST.broadcast(&cx.node, &cx.addresses, &request.encode().into()).await;
        for (to, address) in cx.addresses.iter().enumerate() {
            let outcome = match failed.iter().find(|(member, _)| member == address) {
                None => Outcome::Ok,
                Some((_, error)) => Outcome::Failed(error.clone().into()),
            };
            cx.journal.write(Entry::Operation(Operation { to, outcome, ..operation.clone() }));
        }
    }
}

pub(super) async fn gossip(mut worker: Worker) {
    let cx = &worker.cx;
    loop {
        let request = Request { id: cx.id(), len: worker.random.below(1000), ..Request::default() };
        let message = ByteBuf::from(request.encode());
        for (member, error) in GOSSIP.broadcast(&cx.node, &cx.addresses, &message) {
            cx.journal.write(Entry::Wrong(format!("gossip to {member}: {error}")));
        }
        sleep(GOSSIP_PERIOD * cx.life.pace).await;
    }
}

/// Gossip is best effort, so the wait may include one lost message.
pub(super) async fn await_gossip(Worker { cx, .. }: Worker, from: usize) {
    loop {
        let takes = (GOSSIP_PERIOD * cx.life.pace * 2).as_secs_f64();
        let next = async {
            cx.gossip[from].notified().await;
            Ok(())
        };
        cx.attempt(Operation { takes, ..cx.operation(Kind::Gossip, from) }, next).await;
    }
}
