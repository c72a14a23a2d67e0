//! Opens one subscription, and reads its frames.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::STREAM;
use crate::error::{AssociationError, CallError, Limit};
use crate::messaging::rpc::feed::legacy::client as legacy;
use crate::messaging::rpc::stream::ByteStream;
use crate::messaging::rpc::typed_stream::frames::{self, FrameReader};
use crate::node_state::OpenSubscription;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::pipeline::nesting;
use crate::wire::bidi::Tier;
use crate::wire::items::{Frame, Kind};

/// The frames of one subscription. Dropping it cancels that.
pub(crate) struct Items {
    peer: Peer,
    state: State,
}

enum State {
    /// The flag is set once the request may have reached the peer.
    Opening(oneshot::Receiver<Result<State, CallError>>, Arc<AtomicBool>),
    Own(Box<FrameReader>),
    Legacy(Box<legacy::Items>),
    Unsent(CallError),
}

pub(crate) struct Request {
    pub(crate) peer: Peer,
    /// The feed's name and the payload.
    pub(crate) body: Bytes,
    pub(crate) context: CallContext,
    pub(crate) is_finite: bool,
    pub(crate) send_by: Instant,
}

impl Request {
    /// A task opens the subscription, and later ends it for a shutdown, whether the application polls it or not.
    pub(crate) fn subscribe(self, legacy: &Arc<legacy::Clients>) -> Result<Items, CallError> {
        let peer = self.peer.clone();
        let node = peer.0.node.public();
        // A shutdown waits for running handlers, and so for the finite feeds that they read.
        let is_drained = self.is_finite && nesting::enter() != Some(Tier::OUTERMOST);
        if !node.is_running() && !is_drained {
            return Err(CallError::ShuttingDown);
        }
        let (opened, opening) = oneshot::channel();
        let is_sent = Arc::<AtomicBool>::default();
        node.runtime.spawn(self.run(Arc::clone(legacy), opened, Arc::clone(&is_sent), is_drained));
        Ok(Items { peer, state: State::Opening(opening, is_sent) })
    }

    async fn run(
        self,
        legacy: Arc<legacy::Clients>,
        mut opened: oneshot::Sender<Result<State, CallError>>,
        is_sent: Arc<AtomicBool>,
        is_drained: bool,
    ) {
        let node = Arc::clone(&self.peer.0.node);
        let stream = tokio::select! {
            biased;
            () = opened.closed() => return,
            stream = Box::pin(self.open()) => stream,
            () = node.shutting_down(), if !is_drained => Err(CallError::ShuttingDown),
        };
        let Self { peer, body, context, is_finite, .. } = self;
        let mut stream = match stream {
            Ok(Some(stream)) => stream,
            Ok(None) => {
                let items = legacy::subscribe(&legacy, &peer, body, is_finite, context);
                return drop(opened.send(items.map(|items| State::Legacy(items.into()))));
            }
            Err(error) => return drop(opened.send(Err(error))),
        };
        let ends = stream.reader.ends();
        stream.reader.keep_unread();
        let _guard = stream.take_guard();
        let (mut reader, writer) = frames::split(stream);
        let (reading, dropped) = oneshot::channel();
        reader.open = Some(reading);
        is_sent.store(true, Relaxed);
        if opened.send(Ok(State::Own(reader.into()))).is_err() {
            return;
        }
        // The server counts a subscription to its own node, and ends it after its last items.
        let open = node.parent.is_none().then(|| OpenSubscription::new(&node, is_finite));
        // If this fails, the reader learns why.
        let _ = writer.send(Frame::encode(Kind::Subscribe, &body)).await;
        drop(body);
        let interrupted = async {
            if is_finite || open.is_none() {
                pending::<()>().await;
            }
            node.shutting_down().await;
        };
        tokio::select! {
            biased;
            _ = dropped => {}
            _ = ends => {}
            () = interrupted => open.into_iter().for_each(OpenSubscription::interrupt),
        }
    }

    /// `None` if the peer is too old for a stream of its own.
    async fn open(&self) -> Result<Option<ByteStream>, CallError> {
        if !self.peer.0.link(None).await?.extensions().own_streams {
            return Ok(None);
        }
        let context = self.context.clone();
        Ok(Some(self.peer.open_with(STREAM, context, Tier::Spare, self.send_by).await?))
    }
}

impl Items {
    pub(crate) fn of_pushed(mut stream: ByteStream) -> Self {
        let peer = stream.peer().clone();
        stream.reader.keep_unread();
        // Only until all has arrived, because the application may keep unread items for long.
        let guard = stream.take_guard();
        peer.0.node.runtime.spawn(stream.reader.ends().map(|_| drop(guard)));
        let (reader, _) = frames::split(stream);
        Self { peer, state: State::Own(reader.zero_copy().into()) }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, CallError>> {
        loop {
            self.state = match &mut self.state {
                State::Opening(opening, _) => ready!(opening.poll_unpin(cx))
                    .unwrap_or(Err(CallError::ShuttingDown))
                    .unwrap_or_else(State::Unsent),
                State::Unsent(error) => return Poll::Ready(Err(error.clone())),
                State::Legacy(items) => return items.poll(cx),
                State::Own(reader) => {
                    return Poll::Ready(match ready!(reader.poll(cx)) {
                        Ok(Some(frame)) => Ok(frame),
                        Ok(None) | Err(CallError::Cancelled) => Err(self.interruption()),
                        Err(error) => Err(error),
                    });
                }
            };
        }
    }

    /// Only the shutdown of one of the nodes ends a stream without its last frame.
    fn interruption(&self) -> CallError {
        let node = &self.peer.0.node;
        CallError::ConnectionLost(match node.is_running() || node.parent.is_some() {
            true => AssociationError::Goodbye,
            false => AssociationError::ShuttingDown,
        })
    }

    #[inline]
    pub(crate) fn buffered_item(&mut self) -> Option<&[u8]> {
        match &mut self.state {
            State::Own(reader) => reader.run.inner_item(),
            State::Legacy(items) => items.buffered_item(),
            State::Opening(..) | State::Unsent(_) => None,
        }
    }

    /// Whether the request may have reached the peer.
    pub(crate) fn is_sent(&self) -> bool {
        match &self.state {
            State::Opening(_, is_sent) => is_sent.load(Relaxed),
            State::Own(_) => true,
            State::Legacy(items) => items.is_sent(),
            State::Unsent(_) => false,
        }
    }

    /// The limit that was reached, if it has failed with [`CallError::TooMany`].
    pub(crate) fn limit(&self) -> Limit {
        match &self.state {
            State::Own(reader) => reader.limit,
            _ if self.is_sent() => Limit::PeerStreams,
            _ => Limit::MaxStreams,
        }
    }

    /// Makes precise why the wait for the first frame has ended.
    pub(crate) fn explain(&self, error: CallError) -> CallError {
        match (error, self.is_sent()) {
            (CallError::Unreachable { reason, .. }, sent) => {
                CallError::Unreachable { reason, sent }
            }
            (error, true) => error,
            _ if self.peer.is_connected() => CallError::TooMany,
            _ => CallError::NotConnected(self.peer.0.status().why_not_connected()),
        }
    }
}
