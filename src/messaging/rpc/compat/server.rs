//! Serves the subscriptions of one peer.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use tokio::io::BufReader;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::multiplexer::{self, Queues, Share};
use super::parked::Parked;
use crate::error::CallError;
use crate::messaging::rpc::feed::outlet::{Out, is_interrupted};
use crate::messaging::rpc::feed::server::FeedHandler;
use crate::messaging::rpc::stream::{ByteStream, StreamReader, StreamWriter};
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::payload::cbor::Arrays;
use crate::peer::Peer;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::table::{Entry, RequestKind, Table};
use crate::wire::codec::Fields;
use crate::wire::context::MAX_ENCODED;
use crate::wire::control::{Codes, Extensions};
use crate::wire::items::{Abort, Frame, Kind, MAX_REQUEST, MAX_SUBSCRIPTIONS, Run, WINDOW, breach};

/// What the subscriptions on a byte stream are to.
#[derive(Clone)]
pub(crate) enum Feeds {
    Declared(Arc<Pipeline>, Arc<Table<FeedHandler>>),
    /// Their calls have passed the pipeline.
    Parked(Arc<Parked>),
}

impl Feeds {
    /// Sends the items, and returns the frame that is still to follow. Each subscription of a finite feed holds a receiver of
    /// `finite`.
    async fn serve(
        &self,
        name: &str,
        from: Peer,
        request: Bytes,
        out: Box<Out>,
        finite: watch::Sender<()>,
    ) -> Option<Abort> {
        let mut _finite = None;
        let ended = match self {
            Self::Declared(pipeline, _) if !out.node.is_running() => {
                Err(pipeline.reject(CallError::ShuttingDown))
            }
            Self::Declared(pipeline, feeds) => {
                let run = |entry: Arc<Entry<FeedHandler>>, from| {
                    _finite = entry.handler.is_finite.then(|| finite.subscribe());
                    (entry.handler.handle)(from, request, out)
                };
                let (subject, lookup) = ((RequestKind::Feed, name), || feeds.get(name));
                pipeline.serve(subject, from, lookup, run, |ended| *ended).await
            }
            Self::Parked(parked) => parked.resume(&from, &request, out).await,
        };
        // Without a finite feed the byte stream ends now, which every release takes for a lost connection.
        if is_interrupted(&ended) && !finite.is_closed() {
            return Some(Abort::Interrupted);
        }
        ended.err().map(CallError::into_abort)
    }
}

pub(crate) async fn serve(stream: ByteStream, feeds: Feeds) {
    let (from, extensions) = (stream.peer().clone(), stream.extensions);
    let (reader, writer) = stream.into_split();
    let (accepted, accepted_queue) = mpsc::unbounded_channel();
    let (items, item_queue) = mpsc::unbounded_channel();
    let weak_items = items.downgrade();
    let queues = move || Some(Queues { accepted: accepted.clone(), items: weak_items.upgrade()? });
    let reading = async {
        // From the shutdown on, the queue ends with the last subscription.
        let open = async {
            from.0.node.public().shutting_down().await;
            if let Feeds::Parked(parked) = &feeds {
                parked.drained(&from).await;
            }
            drop(items);
            pending().await
        };
        tokio::select! {
            biased;
            read = dispatch(BufReader::new(reader), &from, &feeds, queues, extensions) => read,
            never = open => never,
        }
    };
    let writing = multiplexer::write(writer, accepted_queue, item_queue);
    if let Err(error) = tokio::try_join!(reading, writing) {
        tracing::debug!(%error, "subscriptions have ended");
    }
}

async fn dispatch(
    mut reader: BufReader<StreamReader>,
    from: &Peer,
    feeds: &Feeds,
    queues: impl Fn() -> Option<Queues>,
    extensions: Extensions,
) -> io::Result<()> {
    let (mut tasks, mut open) = (JoinSet::new(), BTreeMap::new());
    let finite = watch::Sender::default();
    let mut run = Run::default();
    loop {
        let Some(Frame { kind, id, mut body, .. }) = run.next() else {
            let Some(next) = Run::read(&mut reader, MAX_REQUEST + MAX_ENCODED + 3).await? else {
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
                let Some(queues) = queues() else { continue };
                let memory = Arc::clone(&from.0.memory.unsent_items);
                let share = StreamWriter::of(Share::new(id, queues, memory));
                let writer = FrameWriter::new(Some(share), &from.0);
                let (credit, granted) = watch::channel(WINDOW);
                let arrays = if extensions.packed { Arrays::Packed } else { Arrays::Plain };
                let out = Out::new(writer.clone(), arrays, Some(granted));
                let (from, name) = (from.clone().with_opening(context), name.to_owned());
                let request = body.slice_ref(fields.rest());
                let (feeds, finite) = (feeds.clone(), finite.clone());
                let task = tasks.spawn(async move {
                    let abort = match feeds.serve(&name, from, request, out, finite).await {
                        Some(Abort::Refused(text)) if !extensions.services => {
                            Some(Abort::Failed(text))
                        }
                        abort => abort,
                    };
                    let last = abort.map(|abort| abort.to_frame(Codes::Sentences));
                    let _ = writer.finish(last.unwrap_or_default()).await;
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
