//! Serves the subscriptions of one peer.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::parked::Parked;
use crate::error::CallError;
use crate::messaging::rpc::feed::outlet::Out;
use crate::messaging::rpc::feed::server::FeedHandler;
use crate::messaging::rpc::feed::sink::{Multiplexed, Sink};
use crate::messaging::rpc::stream::{ByteStream, StreamReader};
use crate::payload::cbor::Arrays;
use crate::peer::Peer;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::table::{Entry, RequestKind, Table};
use crate::wire::codec::Fields;
use crate::wire::context::MAX_ENCODED;
use crate::wire::control::Extensions;
use crate::wire::frame::PIECE;
use crate::wire::items::{Abort, Frame, Kind, MAX_REQUEST, MAX_SUBSCRIPTIONS, Run, WINDOW, breach};

/// How many batches of frames may wait for the stream, for all subscriptions together.
const QUEUE: usize = 16;
/// A smaller batch is copied, because its buffer may be much larger.
const LARGE_BATCH: usize = PIECE / 2;

/// What the subscriptions on a byte stream are to.
#[derive(Clone)]
pub(crate) enum Feeds {
    Declared(Arc<Pipeline>, Arc<Table<FeedHandler>>),
    /// Their calls have passed the pipeline.
    Parked(Arc<Parked>),
}

impl Feeds {
    async fn serve(
        &self,
        name: &str,
        from: Peer,
        request: Bytes,
        out: &Out,
    ) -> Result<(), CallError> {
        match self {
            Self::Declared(pipeline, _) if !out.node.is_running() => {
                Err(pipeline.reject(CallError::ShuttingDown))
            }
            Self::Declared(pipeline, feeds) => {
                let run = |entry: Arc<Entry<FeedHandler>>, from| {
                    (entry.handler)(from, request, out.clone())
                };
                let (subject, lookup) = ((RequestKind::Feed, name), || feeds.get(name));
                pipeline.serve(subject, from, lookup, run, |ended| *ended).await.map(drop)
            }
            Self::Parked(parked) => parked.resume(&from, &request, out.clone()).await,
        }
    }
}

pub(crate) async fn serve(stream: ByteStream, feeds: Feeds) {
    let (from, extensions) = (stream.peer().clone(), stream.extensions);
    let node = from.0.node.public();
    let (reader, writer) = stream.into_split();
    let (mut reader, mut writer) = (BufReader::new(reader), BufWriter::new(writer));
    let (frames, mut queue) = mpsc::channel::<Bytes>(QUEUE);
    let (accepted, mut accepts) = mpsc::channel(QUEUE);
    let weak_frames = frames.downgrade();
    let reading = async {
        // From the shutdown on, the queue ends with the last subscription.
        let open = async {
            node.shutting_down().await;
            if let Feeds::Parked(parked) = &feeds {
                parked.drained(&from).await;
            }
            drop(frames);
            pending().await
        };
        tokio::select! {
            biased;
            read = dispatch(&mut reader, &from, &feeds, weak_frames, accepted, extensions) => read,
            never = open => never,
        }
    };
    let writing = async {
        let accept = |id| Frame::new(Kind::Accepted, id, Bytes::new());
        loop {
            let batch = tokio::select! {
                biased;
                Some(id) = accepts.recv() => {
                    accept(id).write(&mut writer).await?;
                    None
                }
                batch = queue.recv() => match batch {
                    Some(batch) => Some(batch),
                    None => break,
                },
            };
            // The batch's own subscription may have been accepted after `accepts` was polled.
            while let Ok(id) = accepts.try_recv() {
                accept(id).write(&mut writer).await?;
            }
            let has_accepted = batch.is_none();
            match batch.unwrap_or_default() {
                large if large.len() >= LARGE_BATCH => {
                    writer.flush().await?;
                    writer.get_mut().write_owned(large).await?;
                }
                small => writer.write_all(&small).await?,
            }
            if has_accepted || queue.is_empty() {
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
    feeds: &Feeds,
    frames: mpsc::WeakSender<Bytes>,
    accepted: mpsc::Sender<u64>,
    extensions: Extensions,
) -> io::Result<()> {
    let node = from.0.node.public();
    let (mut tasks, mut open) = (JoinSet::new(), BTreeMap::new());
    let finite = Arc::new(());
    let mut run = Run::default();
    loop {
        let Some(Frame { kind, id, mut body, .. }) = run.next() else {
            let Some(next) = Run::read(reader, MAX_REQUEST + MAX_ENCODED + 3).await? else {
                return Ok(());
            };
            run = next;
            continue;
        };
        while tasks.try_join_next().is_some() {}
        match kind {
            Kind::Subscribe | Kind::SubscribeWithContext
                if open.len() < MAX_SUBSCRIPTIONS && !open.contains_key(&id) =>
            {
                let mut fields = Fields::of(&body);
                let malformed = |_| breach("a malformed request");
                let context = if kind == Kind::Subscribe {
                    &[]
                } else {
                    fields.bytes().map_err(malformed)?
                };
                let name = fields.text("").map_err(malformed)?;
                // The end of the byte stream is on its way to the subscriber.
                let Some(frames) = frames.upgrade() else { continue };
                let (credit, granted) = watch::channel(WINDOW);
                let shared = Multiplexed {
                    id,
                    frames,
                    accepted: accepted.clone(),
                    finite: Arc::downgrade(&finite),
                    granted,
                };
                let arrays = if extensions.packed { Arrays::Packed } else { Arrays::Plain };
                let out = Out::new(node, Sink::Legacy(shared), arrays);
                let (from, name) = (from.clone().with_opening(context), name.to_owned());
                let (request, feeds) = (body.slice_ref(fields.rest()), feeds.clone());
                let task = tasks.spawn(async move {
                    let served = feeds.serve(&name, from, request, &out).await;
                    match served.map_err(CallError::into_abort) {
                        Err(Abort::Refused(text)) if !extensions.services => {
                            out.send_abort(&Abort::Failed(text)).await
                        }
                        Err(abort) => out.send_abort(&abort).await,
                        Ok(()) => {}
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
            Kind::Cancel => match (feeds, body.try_get_u64()) {
                (Feeds::Parked(parked), Ok(token)) => parked.release(from, token),
                _ => open.remove(&id).into_iter().for_each(|(task, _)| task.abort()),
            },
            _ => return Err(breach("an unexpected frame")),
        }
    }
}
