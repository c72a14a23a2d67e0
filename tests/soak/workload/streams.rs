//! Byte streams and feeds. Some last for a moment, and some for minutes.

use cluster_quic::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Worker;
use super::calls::DEADLINE;
use crate::handlers::{ECHO, FEED, UPLOAD};
use crate::kept::Role;
use crate::member::Context;
use crate::operation::{Kind, Operation, ensure};
use crate::payload::{Request, content, size, size_between};

async fn open(cx: &Context, to: usize, name: &str) -> Option<ByteStream> {
    let limit = Some(DEADLINE.as_secs_f64());
    let operation = Operation { limit, ..cx.operation(Kind::OpenStream, to) };
    cx.attempt(operation, async { Ok(cx.peer(to).open_stream(name).await?) }).await
}

pub(super) async fn echo(mut worker: Worker, to: usize) {
    loop {
        echo_once(&mut worker, to).await;
        worker.rest(0, 500).await;
    }
}

/// Uses one stream until it breaks, or is closed or dropped.
async fn echo_once(worker: &mut Worker, to: usize) -> Option<()> {
    let cx = worker.cx.clone();
    let mut since = cx.journal.now();
    let (mut reader, mut writer) = open(&cx, to, ECHO).await?.into_split();
    let longest_rest = worker.random.pick(&[500, 5000]);
    for _ in 0..size_between(&mut worker.random, 1, 100) {
        let bytes = 1 + size(&mut worker.random);
        let operation = Operation { since, bytes, ..cx.operation(Kind::Echo, to) };
        since = operation.began;
        let (sent, mut echoed) = (content(operation.id, 0, bytes), vec![0; bytes]);
        let round_trip = async {
            tokio::try_join!(biased; writer.write_all(&sent), reader.read_exact(&mut echoed))?;
            ensure(echoed == sent, "a wrong echo")
        };
        cx.attempt(operation, round_trip).await?;
        worker.rest(0, longest_rest).await;
    }
    if worker.random.chance(0.3) {
        return None;
    }
    let close = async {
        writer.shutdown().await?;
        ensure(reader.read(&mut [0]).await? == 0, "bytes after the last echo")
    };
    cx.attempt(Operation { since, ..cx.operation(Kind::CloseStream, to) }, close).await?;
    cx.keep(Role::ByteStreamCaller, (reader, writer));
    Some(())
}

/// Keeps a stream open on each connection, however many renewals have replaced that.
pub(super) async fn lasting(mut worker: Worker, to: usize) {
    let (cx, mut streams, mut latest) = (worker.cx.clone(), Vec::new(), 0);
    loop {
        worker.rest(2000, 4000).await;
        let (connection, now) = (cx.peer(to).stats().associations, cx.journal.now());
        if std::mem::replace(&mut latest, connection) != connection {
            streams.extend(open(&cx, to, ECHO).await.map(|stream| (stream, now)));
        }
        for (mut stream, since) in std::mem::take(&mut streams) {
            let round_trip = async {
                stream.write_u8(7).await?;
                ensure(stream.read_u8().await? == 7, "a wrong echo")
            };
            let operation = Operation { since, ..cx.operation(Kind::Echo, to) };
            if cx.attempt(operation, round_trip).await.is_some() {
                streams.push((stream, now));
            }
        }
    }
}

/// Sends one message in a stream. Some streams are reset halfway, which the handler must not take for their end.
pub(super) async fn upload(mut worker: Worker) {
    loop {
        worker.rest(1000, 8000).await;
        let to = worker.other();
        let Worker { cx, random } = &mut worker;
        let since = cx.journal.now();
        let Some(mut stream) = open(cx, to, UPLOAD).await else { continue };
        let (bytes, resets) = (size_between(random, 100, 8_000_000), random.chance(0.2));
        let operation = Operation { since, bytes, ..cx.operation(Kind::Upload, to) };
        let message = Request { id: operation.id, len: bytes, ..Request::default() }.encode();
        if resets {
            let half = async { Ok(stream.write_all(&message[..bytes / 2]).await?) };
            cx.attempt(Operation { kind: Kind::ResetUpload, ..operation }, half).await;
            stream.reset(1);
        } else {
            let all = async {
                stream.write_all(&message).await?;
                Ok(stream.shutdown().await?)
            };
            cx.attempt(operation, all).await;
        }
    }
}

pub(super) async fn subscribe(mut worker: Worker, to: usize) {
    loop {
        subscribe_once(&mut worker, to).await;
        worker.rest(0, 500).await;
    }
}

/// Reads a finite feed to its end, or a part of an endless one.
async fn subscribe_once(Worker { cx, random }: &mut Worker, to: usize) -> Option<()> {
    let (count, finite) = (size_between(random, 1, 300), random.chance(0.5));
    let limit = Some(DEADLINE.as_secs_f64());
    let operation = Operation { limit, ..cx.operation(Kind::Subscribe, to) };
    let request = Request {
        id: operation.id,
        response: if finite { count } else { usize::MAX },
        delay: random.millis(200, 1500) * cx.life.pace,
        ..Request::default()
    };
    let subscribe =
        async { Ok(FEED.subscribe(&cx.node, &cx.addresses[to], &request.encode().into()).await?) };
    let mut items = cx.attempt(operation, subscribe).await?;
    for n in 0..count + usize::from(finite) {
        let next = async {
            let item = items.recv().await.transpose()?.map(|item| item.into_vec());
            ensure(item == (n < count).then(|| request.item(n)), "a wrong item, or a wrong end")
        };
        let takes = request.delay.as_secs_f64();
        cx.attempt(Operation { takes, ..cx.operation(Kind::FeedItem, to) }, next).await?;
    }
    if finite {
        cx.keep(Role::Subscriber, items);
    }
    Some(())
}
