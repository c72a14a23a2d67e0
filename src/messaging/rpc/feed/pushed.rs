//! The rest of a gRPC response that did not end with its call.
//!
//! A caller cannot know whether a response will be a stream. So each begins as a call's, which is cheap. The server *pushes* the rest
//! on a byte stream that it opens beside the call's response, under a token that the caller has chosen.

// Without the adapter, the node only refuses such streams.
#![cfg_attr(not(feature = "tonic"), allow(dead_code))]

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::outlet::{Handling, Out};
use super::server::send_items;
use crate::admission::DEFAULT_TIMEOUT;
use crate::backend::BackendLink;
use crate::error::{CallError, StreamError};
use crate::messaging::rpc::stream::ByteStream;
use crate::messaging::rpc::typed_stream::frames::{self, FrameReader};
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::{Peer, PeerCore};

/// The name of the byte stream is this, and the token in decimal digits.
const PREFIX: &str = "cluster-quic/rest/";

pub(crate) fn token_of(stream: &str) -> Option<u64> {
    stream.strip_prefix(PREFIX)?.parse().ok()
}

/// The server's side of a response's further parts.
pub(crate) struct Rest {
    pub(crate) token: u64,
    pub(crate) send: Box<dyn FnOnce(Box<Out>) -> Handling + Send>,
}

impl Rest {
    /// Opens the byte stream on the connection of the call. A task then sends the parts, until the caller drops the stream.
    pub(crate) async fn push<L: BackendLink>(
        self: Box<Self>,
        negotiated: &NegotiatedLink<L>,
    ) -> Result<(), CallError> {
        let name = format!("{PREFIX}{}", self.token);
        let opened = timeout(DEFAULT_TIMEOUT, ByteStream::open_for_call(negotiated, &name)).await;
        // The handler has run, so the error must not say otherwise.
        let failed =
            |error| CallError::Failed(format!("cannot send the response's stream: {error}"));
        let stream = opened.unwrap_or(Err(StreamError::TooMany)).map_err(failed)?;
        let caller = Arc::clone(&negotiated.peer);
        let drained = caller.node.public().subscriptions.hold();
        let stopped = Arc::clone(&stream.reader.monitor).sending_ended();
        let (_, writer) = frames::split(stream);
        caller.node.application.clone().spawn(async move {
            tokio::select! {
                biased;
                () = caller.inbound.over() => {}
                () = send_items(writer, self.send) => {}
                () = stopped => {}
            }
            drop(drained);
        });
        Ok(())
    }
}

/// Reads a stream that the server has pushed.
pub(crate) fn receive(mut stream: ByteStream) -> FrameReader {
    stream.reader.keep_unread();
    let node = Arc::clone(&stream.peer().core.node);
    let (reader, _) = frames::split(stream);
    reader.zero_copy().of_subscription(&node)
}

/// The stream, or why this node has refused it.
type Pushed = Result<FrameReader, CallError>;

/// The tokens of a node's gRPC calls in flight, each with its server.
#[derive(Default)]
pub(crate) struct Awaited(
    DashMap<u64, (Arc<PeerCore>, oneshot::Sender<Pushed>), foldhash::fast::RandomState>,
);

/// An entry in [`Awaited`]. Once it is dropped, the server's stream is refused, which cancels it.
pub(crate) struct Expected {
    awaited: Arc<Awaited>,
    token: u64,
    pub(crate) stream: oneshot::Receiver<Pushed>,
}

impl Awaited {
    pub(crate) fn expect(self: &Arc<Self>, server: &Peer, token: u64) -> Expected {
        let (sender, stream) = oneshot::channel();
        self.0.insert(token, (Arc::clone(&server.core), sender));
        Expected { awaited: Arc::clone(self), token, stream }
    }

    /// Where the stream goes that the peer `from` has pushed under `token`, if it is expected.
    pub(crate) fn take(&self, from: &PeerCore, token: u64) -> Option<oneshot::Sender<Pushed>> {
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
