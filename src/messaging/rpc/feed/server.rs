//! Serves one subscription.

use std::future::{pending, poll_fn};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::sleep;

use super::demand::{Demand, LAST_ITEMS_WAIT};
use super::outlet::{Handling, Out, is_interrupted};
use super::taken::{Feedback, Tally};
use crate::error::CallError;
use crate::messaging::rpc::stream::handler::Unaccepted;
use crate::messaging::rpc::typed_stream::frames;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::peer::Peer;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::table::{Entry, RequestKind, Table};
use crate::wire::codec::Fields;
use crate::wire::items::{Frame, Kind};

pub(crate) struct FeedHandler {
    pub(crate) is_finite: bool,
    pub(crate) is_counted: bool,
    pub(crate) handle: Box<dyn Fn(Peer, Bytes, Box<Out>) -> Handling + Send + Sync>,
}

pub(crate) async fn serve(
    stream: Box<Unaccepted>,
    pipeline: &Pipeline,
    feeds: &Table<FeedHandler>,
) {
    let from = stream.from.clone().for_handler();
    let cancelled = Arc::clone(&stream.raw.monitor).receiving_ended();
    let (mut reader, writer) = frames::split(stream.accept());
    let Some((name, request)) = poll_fn(|cx| reader.poll(cx).map(parse)).await else { return };
    let feedback = Feedback::new(reader);
    let tally = feeds.get(&name).filter(|entry| entry.handler.is_counted).map(|entry| {
        let delays_shutdown =
            entry.handler.is_finite.then(|| from.core.node.public().subscriptions.hold());
        let (subscriber, feed, feedback) = (from.clone(), name.clone(), Arc::clone(&feedback));
        Box::new(Tally { subscriber, feed, delays_shutdown, yielded: Arc::default(), feedback })
    });
    let handle = |mut out: Box<Out>| {
        out.demand =
            Some(Demand::new(Arc::clone(&feedback), Arc::clone(&from.core.limits().streams.feeds)));
        out.yielded = tally.as_ref().map(|tally| Arc::clone(&tally.yielded));
        let run = |entry: Arc<Entry<FeedHandler>>, from| (entry.handler.handle)(from, request, out);
        let subject = (RequestKind::Feed, &*name);
        Box::pin(pipeline.serve(subject, from, || feeds.get(&name), run, |ended| *ended))
    };
    tokio::select! {
        biased;
        () = cancelled => {}
        () = send_items(writer, handle) => {}
    }
    if let Some(tally) = tally {
        Box::pin(tally.settle()).await;
    }
}

/// The feed's name and the payload, if the `first` frame is a request.
fn parse(first: Result<Option<Frame>, CallError>) -> Option<(String, Bytes)> {
    let Ok(Some(Frame { kind: Kind::Subscribe, body, .. })) = first else { return None };
    let mut fields = Fields::of(&body);
    let name = fields.text("").ok()?.to_owned();
    Some((name, body.slice_ref(fields.rest())))
}

/// Lets `handle` send the items, ends the stream, and waits until the subscriber's node has all of it.
pub(super) async fn send_items<F>(writer: FrameWriter, handle: impl FnOnce(Box<Out>) -> F)
where
    F: Future<Output = Result<Result<(), Failure>, CallError>>,
{
    let ended = handle(Out::new(writer.clone())).await;
    // Boxed, to keep the future of an idle subscription small.
    Box::pin(finish(&writer, ended)).await;
}

async fn finish(writer: &FrameWriter, ended: Result<Result<(), Failure>, CallError>) {
    let is_interrupted = is_interrupted(&ended);
    let last = ended.err().map(|error| error.into_abort().to_frame());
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
