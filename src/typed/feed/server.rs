//! Serves the subscriptions of one peer.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Weak;

use bytes::{Buf, Bytes, BytesMut};
use serde::Serialize;
use tokio::io::{AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::Feeds;
use super::frame::{Frame, Kind, MAX_REQUEST, MAX_SUBSCRIPTIONS, WINDOW, breach};
use crate::peer::Peer;
use crate::peer::byte_stream::{ByteStream, StreamReader};
use crate::peer::handler::{PANICKED, finish};
use crate::typed::cbor;
use crate::wire::codec::Fields;

/// How many encoded frames may wait for the stream, for all subscriptions together.
const QUEUE: usize = 16;

pub(super) type Handler = Box<dyn Fn(Peer, Bytes, Out) -> Handling + Send + Sync>;
pub(super) type Handling = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The sending side of one subscription.
#[derive(Clone)]
pub(super) struct Out {
    id: u64,
    frames: mpsc::Sender<Frame>,
    /// Overtakes `frames`, so that a new subscriber does not wait for the items of others.
    accepted: mpsc::Sender<u64>,
    /// All credit so far.
    granted: watch::Receiver<u64>,
    used: u64,
    failed: bool,
}

impl Out {
    /// Waits for credit. `false` if the subscription is over.
    pub(super) async fn has_credit(&mut self) -> bool {
        let used = self.used;
        !self.failed && self.granted.wait_for(|granted| *granted > used).await.is_ok()
    }

    pub(super) async fn send(&mut self, kind: Kind, value: impl Serialize) {
        // First, so that the number of encoded copies is bounded.
        let Ok(slot) = self.frames.reserve().await else { return self.failed = true };
        let mut body = BytesMut::new();
        let frame = match cbor::encode(&value, &mut body) {
            Ok(()) => Frame { kind, id: self.id, body: body.freeze() },
            Err(error) => Frame {
                kind: Kind::Failed,
                id: self.id,
                body: format!("its response: {error}").into(),
            },
        };
        self.failed = frame.kind == Kind::Failed;
        self.used += frame.cost();
        slot.send(frame);
    }

    pub(super) async fn accept(&self) {
        let _ = self.accepted.send(self.id).await;
    }

    pub(super) async fn send_text(&self, kind: Kind, text: &str) {
        let body = Bytes::copy_from_slice(text.as_bytes());
        let _ = self.frames.send(Frame { kind, id: self.id, body }).await;
    }
}

pub(super) async fn serve(
    stream: ByteStream,
    feeds: Weak<Feeds>,
    shutting_down: impl Future<Output = ()>,
) {
    let from = stream.peer().clone();
    let (reader, writer) = stream.into_split();
    let (mut reader, mut writer) = (BufReader::new(reader), BufWriter::new(writer));
    let (frames, mut queue) = mpsc::channel::<Frame>(QUEUE);
    let (accepted, mut accepts) = mpsc::channel(QUEUE);
    let reading = async {
        // Either way all subscriptions end, and with them the queue.
        tokio::select! {
            read = dispatch(&mut reader, &from, &feeds, frames, accepted) => return read,
            () = shutting_down => {}
        }
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await.map(drop)
    };
    let writing = async {
        let accept = |id| Frame { kind: Kind::Accepted, id, body: Bytes::new() };
        loop {
            let frame = tokio::select! {
                biased;
                Some(id) = accepts.recv() => accept(id),
                frame = queue.recv() => match frame {
                    Some(frame) => frame,
                    None => break,
                },
            };
            // The frame's own subscription may have been accepted after `accepts` was polled.
            while let Ok(id) = accepts.try_recv() {
                accept(id).write(&mut writer).await?;
            }
            frame.write(&mut writer).await?;
            if queue.is_empty() || frame.kind == Kind::Accepted {
                writer.flush().await?;
            }
        }
        writer.shutdown().await
    };
    if let Err(error) = tokio::try_join!(reading, writing) {
        tracing::debug!(%error, "subscriptions have ended");
    }
}

async fn dispatch(
    reader: &mut BufReader<StreamReader>,
    from: &Peer,
    feeds: &Weak<Feeds>,
    frames: mpsc::Sender<Frame>,
    accepted: mpsc::Sender<u64>,
) -> io::Result<()> {
    let (mut tasks, mut open) = (JoinSet::new(), HashMap::new());
    while let Some(Frame { kind, id, mut body }) = Frame::read(reader, MAX_REQUEST).await? {
        while tasks.try_join_next().is_some() {}
        match kind {
            Kind::Subscribe if open.len() < MAX_SUBSCRIPTIONS && !open.contains_key(&id) => {
                let mut fields = Fields::of(&body);
                let name = fields.text("").map_err(|_| breach("a malformed request"))?;
                let handler = feeds.upgrade().and_then(|feeds| feeds.handlers.get(name));
                let (credit, granted) = watch::channel(WINDOW);
                let (frames, accepted) = (frames.clone(), accepted.clone());
                let out = Out { id, frames, accepted, granted, used: 0, failed: false };
                let (from, request) = (from.clone(), body.slice_ref(fields.rest()));
                let task = tasks.spawn(async move {
                    let Some(handler) = handler else {
                        return out.send_text(Kind::NoHandler, "").await;
                    };
                    let own = out.clone();
                    if finish(move || handler(from, request, own)).await.is_none() {
                        out.send_text(Kind::Failed, PANICKED).await;
                    }
                });
                open.insert(id, (task, credit));
            }
            Kind::Credit => {
                let more = body.try_get_u64().map_err(|_| breach("malformed credit"))?;
                if let Some((_, credit)) = open.get(&id) {
                    credit.send_modify(|granted| *granted = granted.saturating_add(more));
                }
            }
            Kind::Cancel => open.remove(&id).into_iter().for_each(|(task, _)| task.abort()),
            _ => return Err(breach("an unexpected frame")),
        }
    }
    Ok(())
}
