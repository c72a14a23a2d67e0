//! Serves one subscription.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::outlet::{Handling, Out, is_interrupted};
use crate::error::CallError;
use crate::messaging::rpc::stream::ByteStream;
use crate::messaging::rpc::typed_stream::frames;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::payload::cbor::Arrays;
use crate::peer::Peer;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::table::{Entry, RequestKind, Table};
use crate::util::tasks::when_woken;
use crate::wire::codec::Fields;
use crate::wire::control::Codes;
use crate::wire::items::{Frame, Kind};

/// How long the last items of an interrupted subscription wait for a subscriber that has no room for them.
const LAST_ITEMS_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct FeedHandler {
    pub(crate) is_finite: bool,
    pub(crate) handle: Box<dyn Fn(Peer, Bytes, Out) -> Handling + Send + Sync>,
}

pub(crate) async fn serve(stream: ByteStream, pipeline: &Pipeline, feeds: &Table<FeedHandler>) {
    let from = stream.peer().clone();
    let codes = stream.extensions.codes();
    let (mut reader, writer) = frames::split(stream);
    let first = poll_fn(|cx| reader.poll(cx)).await;
    let Ok(Some(Frame { kind: Kind::Subscribe, body, .. })) = first else { return };
    let mut fields = Fields::of(&body);
    let Ok(name) = fields.text("").map(str::to_owned) else { return };
    let request = body.slice_ref(fields.rest());
    drop(body);
    let handle = |out| {
        let run = |entry: Arc<Entry<FeedHandler>>, from| (entry.handler.handle)(from, request, out);
        let subject = (RequestKind::Feed, &*name);
        Box::pin(pipeline.serve(subject, from, || feeds.get(&name), run, |ended| *ended))
    };
    let cancelled = pin!(poll_fn(|cx| reader.poll(cx)));
    tokio::select! {
        biased;
        () = when_woken(cancelled) => {}
        () = send_items(writer, codes, handle) => {}
    }
}

/// Lets `handle` send the items, ends the stream, and waits until the subscriber's node has all of it.
pub(super) async fn send_items<F>(writer: FrameWriter, codes: Codes, handle: impl FnOnce(Out) -> F)
where
    F: Future<Output = Result<Result<(), Failure>, CallError>>,
{
    let ended = handle(Out::new(writer.clone(), Arrays::Packed, None)).await;
    let is_interrupted = is_interrupted(&ended);
    let last = ended.err().map(|error| error.into_abort().to_frame(codes));
    let hurry = async {
        writer.node.shutting_down().await;
        writer.lift_window();
        sleep(LAST_ITEMS_WAIT).await;
        if !(is_interrupted && writer.is_blocked()) {
            pending().await
        }
    };
    tokio::select! {
        biased;
        _ = writer.finish(last.unwrap_or_default()) => {}
        () = hurry => {}
    }
}
