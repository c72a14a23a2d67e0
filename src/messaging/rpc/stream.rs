//! Byte streams to and from a peer.

mod buffered;
mod halves;
pub(crate) mod handler;
mod opening;
mod owner;
pub(crate) mod server;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout_at};

use super::messages::write_all;
use crate::admission::DEFAULT_TIMEOUT;
use crate::backend::{BackendLink, SendHalf, Traffic};
use crate::error::{CallError, StreamError};
use crate::node_state::decisions::log_decision;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::caller_link::RawStream;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::table::RequestKind;
use crate::peer::pipeline::{Outgoing, nesting};
use crate::util::tasks::{after, has_passed};
use crate::util::yielding::consume_budget;
use crate::wire::bidi::{self, MAX_NAME, Tier};
pub(crate) use buffered::Buffered;
use halves::Ties;
pub(crate) use halves::call_error;
pub use halves::{StreamReader, StreamWriter};
use opening::while_polled;
use owner::Owner;

/// A bidirectional byte stream between two nodes; made by [`Peer::open_stream`]. Read and write it with tokio's
/// [`AsyncReadExt`](tokio::io::AsyncReadExt) and [`AsyncWriteExt`](tokio::io::AsyncWriteExt).
///
/// * **Finishing:** `shutdown().await` ends your direction of the stream. It succeeds when the other node has received every
///   byte and a handler has accepted the stream. To know that the handler has also processed the bytes, read a response.
/// * **Truncation is an error:** if the other side drops the stream without `shutdown`, or the connection is lost, reading
///   fails. So a reader that reaches the end of the stream has every byte.
/// * **Backpressure:** writing waits while the other side reads too slowly. That holds up no other stream, call, tell or
///   gossip.
/// * **A lost connection** ends the stream. Open a new stream, and restart or resume the transfer yourself.
///
/// You need no checksum against corruption in transit, because TLS detects it.
///
/// Each write is sent at once. If your writes are small, wrap the stream in a [`BufWriter`](tokio::io::BufWriter).
///
/// ```
/// use tokio::io::{AsyncReadExt, AsyncWriteExt};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
/// # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
/// # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
/// b.on_stream("length", |mut stream| async move {
///     let length = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
///     stream.write_u64(length).await?;
///     stream.shutdown().await
/// })?;
///
/// let mut stream = a.peer(b.address())?.open_stream("length").await?;
/// stream.write_all(b"hello").await?;
/// stream.shutdown().await?;
/// assert_eq!(stream.read_u64().await?, 5);
/// # Ok(())
/// # }
/// ```
#[doc(alias("upload", "download", "file_transfer", "bidirectional"))]
pub struct ByteStream {
    pub(super) reader: StreamReader,
    writer: StreamWriter,
    name: Box<str>,
    peer: Peer,
}

impl fmt::Debug for ByteStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ByteStream({:?}, {})", self.name, self.peer.address())
    }
}

impl Peer {
    /// Opens a byte stream to the handler that the peer has set for `name` with
    /// [`on_stream`](crate::ClusterTransport::on_stream). Use it for data that is too large for a message, such as a snapshot.
    /// For a stream of typed items, prefer an [`Upload`](crate::Upload), a [`Feed`](crate::Feed) or a
    /// [`Duplex`](crate::Duplex).
    ///
    /// If there is no connection, or [`max_streams`](crate::ConfigBuilder::max_streams) streams are open, this waits for up to
    /// 10 s. To wait longer for an unreachable peer, await [`connect`](Self::connect) first.
    ///
    /// If you stop polling the future while it waits, it leaves the queue within 100 ms, and rejoins it at the next poll. That
    /// time doubles with each rejoin, so that a slow task eventually gets its stream.
    ///
    /// This method does not wait for the peer to accept the stream. While all of the peer's stream handlers are busy, the
    /// stream is queued at the peer, and `shutdown` waits. If the peer refuses the stream, reading, writing and `shutdown`
    /// return the reason.
    ///
    /// ```no_run
    /// # use tokio::io::{AsyncReadExt, AsyncWriteExt};
    /// # async fn example(peer: cluster_quic::Peer) -> std::io::Result<()> {
    /// let mut file = tokio::fs::File::open("snapshot").await?;
    /// let mut stream = peer.open_stream("snapshot/17").await?;
    /// tokio::io::copy(&mut file, &mut stream).await?;
    /// stream.shutdown().await?;
    /// let mut response = String::new(); // such as how much the other node has stored
    /// stream.read_to_string(&mut response).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StreamError`] says why there is no stream.
    pub async fn open_stream(&self, name: &str) -> Result<ByteStream, StreamError> {
        consume_budget().await;
        // Before an interceptor gets a copy of it.
        if name.len() > MAX_NAME {
            return Err(StreamError::NameTooLong(name.len()));
        }
        let (kind, context, deadline) =
            (RequestKind::ByteStream, CallContext::new(), after(DEFAULT_TIMEOUT));
        let request = Outgoing {
            kind,
            name,
            declared: false,
            peer: self,
            context,
            tier: nesting::enter(),
            hooks: 0,
        };
        let open = async |context, tier| Ok(self.open_with(name, context, tier, deadline).await);
        let outcome = |opened: &Result<_, StreamError>| {
            opened
                .as_ref()
                .map(drop)
                .map_err(|error| Failure::from(&CallError::from(error.clone())))
        };
        let (opened, mut measured) =
            request.send(open, outcome).await.map_err(|error| match error {
                CallError::Refused(text) | CallError::Failed(text) => StreamError::Refused(text),
                CallError::TooDeep => StreamError::TooDeep,
                CallError::ShuttingDown => StreamError::ShuttingDown,
                _ => StreamError::TooMany,
            })?;
        measured.end(Ok(()));
        opened
    }

    /// Opens a stream by `deadline`, for a request that has passed its steps.
    pub(super) async fn open_with(
        &self,
        name: &str,
        context: CallContext,
        tier: Tier,
        deadline: Instant,
    ) -> Result<ByteStream, StreamError> {
        if name.len() > MAX_NAME {
            return Err(StreamError::NameTooLong(name.len()));
        }
        let attempt = || self.clone().open(name.into(), context.clone(), tier, deadline);
        let (raw, ties) = while_polled(&self.core.node.runtime, attempt).await?;
        Ok(ByteStream::new(raw, ties, name.into(), self.clone().for_handler()))
    }

    /// Cancel-safe.
    async fn open(
        self,
        name: Box<str>,
        context: CallContext,
        tier: Tier,
        deadline: Instant,
    ) -> Result<(RawStream, Ties), StreamError> {
        let peer = &*self.core;
        if peer.gossip.is_closed() {
            return Err(StreamError::ShuttingDown);
        }
        // The error if the time runs out now.
        let mut late = StreamError::TooMany;
        let limits = &peer.limits().streams;
        let state = || limits.opened.describe(tier, None);
        let opened = async {
            let permit = limits.permit_to_open(&peer.address, &name, tier).await;
            let charge = peer.memory.open_stream().await;
            let mut tried = None;
            loop {
                late = StreamError::NotConnected(None);
                let link =
                    peer.link(tried.as_ref()).await.map_err(|_| StreamError::ShuttingDown)?;
                late = StreamError::TooMany;
                let Ok((mut raw, of_link)) = link.open_stream(&peer.address, tier).await else {
                    tried = Some(Arc::downgrade(&link));
                    continue;
                };
                // A timeout polls its future before its timer.
                if has_passed(context.deadline()) {
                    return Err(StreamError::TooMany);
                }
                write_opening(&mut raw, &name, &context, tier).await?;
                let owner = Owner::new(&raw, (charge, limits.unfinished.subscribe()));
                let ties = owner.spawn(&self.core, (permit, of_link));
                return Ok((raw, ties));
            }
        };
        timeout_at(deadline, opened).await.unwrap_or_else(|_| {
            Err(match late {
                StreamError::NotConnected(_) => {
                    StreamError::NotConnected(peer.status().why_not_connected())
                }
                late => {
                    log_decision!(
                        peer = %peer.address,
                        name = &*name,
                        state = state(),
                        "an outgoing stream was not opened in time"
                    );
                    late
                }
            })
        })
    }
}

/// Sends the message with which a stream begins.
async fn write_opening(
    raw: &mut RawStream,
    name: &str,
    context: &CallContext,
    tier: Tier,
) -> Result<(), StreamError> {
    let mut first = bidi::opening(name, &context.encode()).ok_or(StreamError::TooMany)?;
    bidi::Kind::Bytes(tier).write_into(&mut first);
    // If this fails, the caller learns why from the stream itself.
    let _ = write_all(&mut *raw.send, first.freeze()).await;
    Ok(())
}

impl ByteStream {
    /// Opens a stream that continues a call from the peer, on the connection of that call. The call has been admitted, so this works
    /// during a shutdown too, and on a connection that was replaced or released.
    pub(super) async fn open_for_call<L: BackendLink>(
        negotiated: &NegotiatedLink<L>,
        name: &str,
    ) -> Result<Self, StreamError> {
        let NegotiatedLink { peer, link, users, .. } = negotiated;
        let limits = &peer.limits().streams;
        let permit = limits.opened.acquire(Tier::Reserved).await;
        let (mut out, arriving) = link.open_bidi().await.map_err(StreamError::ConnectionLost)?;
        out.set_traffic(Traffic::ByteStream);
        let mut raw = RawStream::new(link, (out, arriving));
        // The wire has no reserved tier for streams.
        write_opening(&mut raw, name, &CallContext::new(), Tier::Depth(1)).await?;
        // The caller sends nothing, so no window is reserved.
        raw.monitor.charge_unread();
        let owner = Owner::new(&raw, limits.unfinished.subscribe());
        let ties = owner.spawn(peer, (permit, users.subscribe()));
        Ok(Self::new(raw, ties, name.into(), negotiated.sender().for_handler()))
    }

    fn new(raw: RawStream, ties: Ties, name: Box<str>, peer: Peer) -> Self {
        let (reader, writer) = halves::split(raw, ties);
        Self { reader, writer, name, peer }
    }

    /// The name with which the stream was opened.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The node at the other end.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Waits until the stream has ended in both directions: the other side has dropped or reset it, both sides have shut it
    /// down, or the connection has ended. Bytes that have arrived may still be unread. Cancel-safe.
    ///
    /// The future does not borrow the stream, so it also works after [`into_split`](Self::into_split). A handler that waits for
    /// other events can use it to end with its stream:
    ///
    /// ```
    /// # use tokio::{io::AsyncWriteExt, sync::mpsc::Receiver};
    /// async fn watch(mut stream: cluster_quic::ByteStream, mut changes: Receiver<u64>) -> std::io::Result<()> {
    ///     loop {
    ///         tokio::select! {
    ///             Some(version) = changes.recv() => stream.write_u64(version).await?,
    ///             () = stream.closed() => return Ok(()),
    ///             () = stream.shutting_down() => return stream.shutdown().await,
    ///         }
    ///     }
    /// }
    /// ```
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let ends = self.reader.ends();
        async {
            consume_budget().await;
            ends.await;
        }
    }

    /// Waits until this node begins to [shut down](crate::ClusterTransport::shutdown). Cancel-safe.
    ///
    /// A shutdown waits for open streams, so end a long-lived stream when this future completes. The future does not borrow the
    /// stream.
    pub fn shutting_down(&self) -> impl Future<Output = ()> + Send + use<> {
        self.peer.core.node.shutting_down()
    }

    /// Resets the stream in both directions. The other side gets `reason` in [`StreamError::Reset`]. Your application defines
    /// what the codes mean.
    pub fn reset(self, reason: u32) {
        self.writer.reset(reason);
        self.reader.stop(reason);
    }

    /// Splits the stream, so that one task can read and another write.
    pub fn into_split(self) -> (StreamReader, StreamWriter) {
        (self.reader, self.writer)
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buf)
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}
