//! Uploads and duplex streams, with a context.

use std::time::Duration;

use cluster_quic::{CallContext, MethodError, WeakTransport};
use serde_bytes::ByteBuf;
use tokio::time::timeout;

use super::Worker;
use super::calls::DEADLINE;
use crate::MEMBERS;
use crate::handlers::{DUPLEX, TYPED_UPLOAD};
use crate::kept::Role;
use crate::member::Context;
use crate::operation::{Kind, Operation, ensure};
use crate::payload::{Request, content, size_between};

pub(super) async fn run(mut worker: Worker) {
    loop {
        worker.rest(1000, 8000).await;
        let to = worker.random.below(MEMBERS);
        let _ = if worker.random.chance(0.5) {
            upload(&mut worker, to).await
        } else {
            echo(&mut worker, to).await
        };
    }
}

/// The operation that opens a stream, and the node with its context.
fn opening(cx: &Context, to: usize) -> (Operation, WeakTransport) {
    let operation =
        Operation { limit: Some(DEADLINE.as_secs_f64()), ..cx.operation(Kind::OpenStream, to) };
    let context = CallContext::new().with("operation", operation.id.to_string()).unwrap();
    (operation, cx.node.with_context(&context))
}

/// Some are dropped halfway, which the handler must not take for their end. A send that waits is cancelled and repeated.
async fn upload(Worker { cx, random }: &mut Worker, to: usize) -> Option<()> {
    let (operation, node) = opening(cx, to);
    let (since, open) = (operation.began, TYPED_UPLOAD.open(node, &cx.addresses[to], &()));
    let mut upload = cx.attempt(operation, async { Ok(open.await?) }).await?;
    let (bytes, drops) = (size_between(random, 100, 2_000_000), random.chance(0.2));
    let kind = if drops { Kind::ResetUpload } else { Kind::Upload };
    let operation = Operation { since, bytes, ..cx.operation(kind, to) };
    let message = Request { id: operation.id, len: bytes, ..Request::default() }.encode();
    let send = async {
        for chunk in message[..if drops { bytes / 2 } else { message.len() }].chunks(100_000) {
            let (chunk, mut limit) = (chunk.to_vec().into(), Duration::ZERO);
            while timeout(limit, upload.send(&chunk)).await.ok().transpose()?.is_none() {
                limit = 4 * limit + Duration::from_millis(1);
            }
        }
        ensure(drops || upload.finish().await? == message.len(), "a wrong length")
    };
    cx.attempt(operation, send).await
}

/// How a duplex stream ends.
#[derive(Clone, Copy)]
enum Ending {
    CallerFinishes,
    /// The handler keeps both its handles then.
    CallerFails,
    /// The caller keeps both its handles then.
    HandlerReturns,
}

async fn echo(Worker { cx, random }: &mut Worker, to: usize) -> Option<()> {
    let (operation, node) = opening(cx, to);
    let (since, open) = (operation.began, DUPLEX.open(node, &cx.addresses[to], &()));
    let (mut items, mut echoes) = cx.attempt(operation, async { Ok(open.await?) }).await?;
    for _ in 0..size_between(random, 1, 10) {
        let bytes = size_between(random, 1, 300_000);
        let operation = Operation { since, bytes, ..cx.operation(Kind::Echo, to) };
        let item = ByteBuf::from(content(operation.id, 0, bytes));
        let round_trip = async {
            items.send(&item).await?;
            ensure(echoes.recv().await.transpose()?.as_ref() == Some(&item), "a wrong echo")
        };
        cx.attempt(operation, round_trip).await?;
    }
    let ending =
        random.pick(&[Ending::CallerFinishes, Ending::CallerFails, Ending::HandlerReturns]);
    let close = async {
        let sender = match ending {
            Ending::CallerFinishes => items.finish().await.map(|()| None)?,
            Ending::CallerFails => {
                // The handler may stop reading before the error is acknowledged.
                let _ = items.fail(&"as drawn".into()).await;
                return match echoes.recv().await {
                    Some(Err(MethodError::Application(_))) => Ok(()),
                    Some(Err(error)) => Err(error.into()),
                    _ => ensure(false, "no error after the last echo"),
                };
            }
            Ending::HandlerReturns => items.send(&ByteBuf::new()).await.map(|()| Some(items))?,
        };
        ensure(echoes.recv().await.transpose()?.is_none(), "items after the last echo")?;
        cx.keep(Role::DuplexCaller, (sender, echoes));
        Ok(())
    };
    cx.attempt(Operation { since, ..cx.operation(Kind::CloseStream, to) }, close).await
}
