//! Uploads and duplex streams, without their types. Each has a byte stream of its own, with the frames of a feed.

pub(crate) mod frames;
pub(crate) mod writer;

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use self::frames::FrameReader;
use self::writer::FrameWriter;
use super::stream::handler::Unaccepted;
use crate::admission::DEFAULT_TIMEOUT;
use crate::backend::{BidiError, Ends};
use crate::error::CallError;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::util::tasks::BoxFuture;
use crate::wire::bidi::Tier;
use crate::wire::items::{FEED_STREAM, Frame, Kind};

/// The name of the byte stream is this, and the name of the declaration.
const PREFIX: &str = "cluster-quic/streams/";

/// The name of the declaration, if this is the name of a typed stream's byte stream.
pub(crate) fn name_of(stream: &str) -> Option<&str> {
    stream.strip_prefix(PREFIX)
}

/// The name of the byte stream for the declaration or gRPC method `name`.
pub(crate) fn stream_name(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// What opens a subscription, an upload, a duplex stream or a streaming RPC.
pub(crate) struct Request {
    pub(crate) peer: Peer,
    /// That of its byte stream.
    pub(crate) name: String,
    /// The whole first frame.
    pub(crate) frame: Bytes,
    pub(crate) context: CallContext,
    pub(crate) tier: Tier,
    pub(crate) send_by: Instant,
}

impl Request {
    /// Opens its byte stream, and sends it. Does not wait for the peer.
    pub(crate) async fn send(self) -> Result<(FrameReader, FrameWriter), CallError> {
        let mut stream =
            self.peer.open_with(&self.name, self.context, self.tier, self.send_by).await?;
        if self.name == FEED_STREAM {
            stream.reader.keep_unread();
        }
        let (reader, writer) = frames::split(stream);
        // If this fails, the reader learns why.
        let _ = writer.send(self.frame).await;
        Ok((reader, writer))
    }
}

pub(crate) struct TypedStreamHandler {
    pub(crate) cancel: Cancel,
    pub(crate) handle: Handle,
}

/// Gets the caller, the name, the encoded request and the stream.
type Handle = Box<dyn Fn(Peer, &str, Bytes, FrameReader, FrameWriter) -> Handling + Send + Sync>;

pub(crate) type Handling = BoxFuture<'static, Result<Last, CallError>>;

/// The frame that ends a handler's items, which may be empty, and whether that is the application's error.
pub(crate) struct Last(pub(crate) Bytes, pub(crate) Result<(), Failure>);

/// When a handler is cancelled whose caller has sent everything and no longer listens.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Cancel {
    AtOnce,
    AfterReading,
}

pub(crate) async fn serve(
    stream: Box<Unaccepted>,
    cancel: Cancel,
    pipeline: &Pipeline,
    lookup: impl Fn(&str) -> Option<Arc<Entry<TypedStreamHandler>>>,
) {
    let name = name_of(&stream.name).unwrap_or_default().to_owned();
    let ends = Arc::clone(&stream.raw.monitor).ends();
    let from = stream.from.clone().for_handler();
    let _drained = from.core.node.public().subscriptions.hold();
    let reads = Arc::clone(&stream.reads);
    let (mut reader, writer) = frames::split(stream.accept());
    let (open, reading) = oneshot::channel();
    (reader.open, reader.reads) = (Some(open), Some(reads));
    let handle =
        async |entry: Arc<Entry<TypedStreamHandler>>, from| match poll_fn(|cx| reader.poll(cx))
            .await
        {
            Ok(Some(Frame { kind: Kind::Subscribe, body, .. })) => {
                (entry.handler.handle)(from, &name, body, reader, writer.clone()).await
            }
            _ => Err(CallError::Cancelled),
        };
    let served = async {
        let (request, lookup) = ((RequestKind::TypedStream, &*name), || lookup(&name));
        let last = match pipeline.serve(request, from, lookup, handle, |last| last.1).await {
            Ok(Last(frame, _)) => frame,
            Err(CallError::Cancelled | CallError::ConnectionLost(_)) => return,
            Err(error) => error.into_abort().to_frame(),
        };
        // This fails if the handler has sent an error itself, or the caller has left.
        let _ = writer.finish(last).await;
    };
    let cancelled = async {
        match ends.await {
            Ends { sending: Ok(()), .. } => {}
            Ends { sending: Err(BidiError::Reset(_)), receiving: Ok(()) }
                if cancel == Cancel::AfterReading =>
            {
                let _ = reading.await;
            }
            _ => return,
        }
        // The handler has all that it will get, and may still have to store it.
        sleep(DEFAULT_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        () = served => {}
        () = cancelled => {}
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use futures_util::stream::Empty;

    use super::*;
    use crate::{ClusterTransport, Config, Feed, InProcessNetwork, Upload};

    /// A byte stream's name, and its first frame's body: the payload of `()`, for a feed after its name.
    const REQUESTS: [(&str, &[u8]); 2] = [
        ("cluster-quic/streams/upload", b"\xd9\xd9\xf7\xf7"),
        (FEED_STREAM, b"\x04feed\xd9\xd9\xf7\xf7"),
    ];

    /// The kind and the body of the frame with which a server ends the byte stream `name` at the request's deadline.
    async fn last_frame(name: &str, request: &[u8]) -> (Kind, Bytes) {
        let network = InProcessNetwork::default();
        let start = |host| {
            let config = Config::builder("sys");
            ClusterTransport::in_process(config.build().unwrap(), &network, host).unwrap()
        };
        let client = start("client");
        let server = start("server");
        Upload::<(), (), ()>::new("upload").serve(&server, |_, (), _| pending()).unwrap();
        let never = |_, ()| pending::<Result<Empty<()>, _>>();
        Feed::<(), ()>::new("feed").serve(&server, never).unwrap();

        let peer = client.peer(server.address()).unwrap();
        let context = CallContext::new().within(Duration::from_secs(1));
        let by = Instant::now() + DEFAULT_TIMEOUT;
        let stream = peer.open_with(name, context, Tier::OUTERMOST, by).await.unwrap();
        let (mut reader, writer) = frames::split(stream);
        writer.send(Frame::encode(Kind::Subscribe, request)).await.unwrap();
        loop {
            let frame = poll_fn(|cx| reader.poll(cx)).await.unwrap().unwrap();
            if frame.kind != Kind::Accepted {
                return (frame.kind, frame.body);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_has_a_kind_of_its_own() {
        for (name, request) in REQUESTS {
            let frame = last_frame(name, request).await;
            assert_eq!(frame, (Kind::DeadlinePassed, Bytes::new()), "{name}");
        }
    }
}
