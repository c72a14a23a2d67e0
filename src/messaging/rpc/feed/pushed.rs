//! The rest of a gRPC response that did not end with its call.
//!
//! A caller cannot know whether a response will be a stream. So each begins as a call's, which is cheap. The server *pushes* the rest
//! on a byte stream that it opens beside the call's response, under a token that the caller has chosen.

// Without the adapter, the node only refuses such streams.
#![cfg_attr(not(feature = "tonic"), allow(dead_code))]

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::oneshot;

use super::outlet::{Handling, Out};
use super::server::send_items;
use crate::error::CallError;
use crate::messaging::rpc::stream::ByteStream;
use crate::messaging::rpc::typed_stream::frames::{self, FrameReader};
use crate::payload::context::CallContext;
use crate::peer::limits::DEFAULT_TIMEOUT;
use crate::peer::{Peer, PeerCore};
use crate::util::tasks::after;
use crate::wire::bidi::Tier;

/// The name of the byte stream is this, and the token in decimal digits.
const PREFIX: &str = "cluster-quic/rest/";

pub(crate) fn token_of(stream: &str) -> Option<u64> {
    stream.strip_prefix(PREFIX)?.parse().ok()
}

/// Opens the byte stream for the response of `token`. `None` if the caller is too old for that.
pub(crate) async fn open(caller: &Peer, token: u64) -> Result<Option<ByteStream>, CallError> {
    if !caller.0.status().link.as_ref().is_some_and(|link| link.extensions().own_streams) {
        return Ok(None);
    }
    let name = format!("{PREFIX}{token}");
    let opening =
        caller.open_with(&name, CallContext::new(), Tier::Reserved, after(DEFAULT_TIMEOUT));
    // The handler has run, so the error must not say otherwise.
    let failed = |error| CallError::Failed(format!("cannot send the response's stream: {error}"));
    opening.await.map(Some).map_err(failed)
}

/// Lets `rest` send its items in a task, until the caller drops the stream.
pub(crate) fn start(stream: ByteStream, rest: impl FnOnce(Box<Out>) -> Handling + Send + 'static) {
    let caller = Arc::clone(&stream.peer().0);
    let drained = caller.node.public().subscriptions.hold();
    let codes = stream.extensions.codes();
    let stopped = Arc::clone(&stream.reader.monitor).sending_ended();
    let (_, writer) = frames::split(stream);
    caller.node.application.clone().spawn(async move {
        tokio::select! {
            biased;
            () = caller.inbound.over() => {}
            () = send_items(writer, codes, rest) => {}
            () = stopped => {}
        }
        drop(drained);
    });
}

/// Reads a stream that the server has pushed.
pub(crate) fn receive(mut stream: ByteStream) -> FrameReader {
    stream.reader.keep_unread();
    let node = Arc::clone(&stream.peer().0.node);
    let (reader, _) = frames::split(stream);
    reader.zero_copy().of_subscription(&node)
}

/// The tokens of a node's gRPC calls in flight, each with its server.
#[derive(Default)]
pub(crate) struct Awaited(
    DashMap<u64, (Arc<PeerCore>, oneshot::Sender<FrameReader>), foldhash::fast::RandomState>,
);

/// An entry in [`Awaited`]. Once it is dropped, the server's stream is refused, which cancels it.
pub(crate) struct Expected {
    awaited: Arc<Awaited>,
    token: u64,
    pub(crate) stream: oneshot::Receiver<FrameReader>,
}

impl Awaited {
    pub(crate) fn expect(self: &Arc<Self>, server: &Peer, token: u64) -> Expected {
        let (sender, stream) = oneshot::channel();
        self.0.insert(token, (Arc::clone(&server.0), sender));
        Expected { awaited: Arc::clone(self), token, stream }
    }

    /// Where the stream goes that the peer `from` has pushed under `token`, if it is expected.
    pub(crate) fn take(&self, from: &PeerCore, token: u64) -> Option<oneshot::Sender<FrameReader>> {
        let entry = self
            .0
            .remove_if(&token, |_, (server, _)| server.public_address() == from.public_address());
        entry.map(|(_, (_, sender))| sender)
    }
}

impl Drop for Expected {
    fn drop(&mut self) {
        self.awaited.0.remove(&self.token);
    }
}
