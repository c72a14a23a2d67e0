//! What a backend implements for bidirectional streams, which carry calls and byte streams.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes};

use crate::error::AssociationError;
use crate::wire::lane::Lane;

/// What a stream carries, which decides its priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    Lane(Lane),
    ReservedCall,
    Call,
    /// Several small calls.
    Batch,
    ByteStream,
}

/// The sending direction of a stream. Dropping it resets the stream. After [`finish`](Self::finish) the peer may get
/// everything nevertheless.
pub(crate) trait SendHalf: Send + Sync + 'static {
    /// Call this before the first write. The default is [`Traffic::Call`].
    fn set_traffic(&mut self, traffic: Traffic);

    /// Waits until flow control permits a write, and returns of how many bytes.
    fn poll_capacity(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, BidiError>>;

    /// Takes bytes from the front of `bytes`, and holds them until they are delivered. Waits while it can take none.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), BidiError>>;

    /// Ends this direction. The peer then knows that it has everything.
    fn finish(&mut self);

    /// Waits until the peer's transport has received everything, the peer has stopped the stream, or the link has ended.
    /// After this the stream must be finished, because QUIC's backend would leak memory for a reset.
    fn poll_done(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BidiError>>;

    /// Discards what is not delivered, and tells the peer `code`.
    fn reset(&mut self, code: u64);
}

/// The receiving direction of a stream. Dropping it before its end tells the peer to stop.
pub(crate) trait ReceiveHalf: Send + Sync + 'static {
    /// Waits for bytes and appends them to `buf`. Appends nothing at the end of what the peer sends.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut dyn BufMut,
    ) -> Poll<Result<(), BidiError>>;

    /// Waits for bytes, and passes up to `max` of them to `take`. Returns `false` at the end of the stream.
    ///
    /// QUIC passes slices of its packets, each of which keeps a whole batch of packets allocated. The default passes a copy.
    fn poll_slices(
        &mut self,
        cx: &mut Context<'_>,
        max: usize,
        take: &mut dyn FnMut(Bytes),
    ) -> Poll<Result<bool, BidiError>> {
        let mut copy = Vec::new();
        ready!(self.poll_read(cx, &mut (&mut copy).limit(max)))?;
        let has_more = !copy.is_empty();
        take(copy.into());
        Poll::Ready(Ok(has_more))
    }

    /// Lets the bytes that arrive before a reset be read all the same.
    fn keep_unread(&mut self) {}

    /// Reads no more, and tells the peer `code`.
    fn stop(&mut self, code: u64);
}

/// Watches a byte stream while the application holds its halves. It keeps neither the stream nor the link open.
pub(crate) trait StreamMonitor: Send + Sync {
    /// Tells the opener that a handler has accepted the stream, or with which code it is refused.
    fn send_verdict(&self, verdict: Result<(), u64>);

    /// Waits for the peer's verdict. Call this after [`SendHalf::poll_done`], and keep the sending half meanwhile.
    fn verdict(self: Arc<Self>) -> Waiting<Result<(), BidiError>>;

    /// Waits until nothing more can be sent, and nothing more will arrive. The halves then hold nothing of the connection,
    /// whether or not anybody has polled them.
    fn ends(self: Arc<Self>) -> Waiting<Ends>;

    /// Waits until nothing more can be sent.
    fn sending_ended(self: Arc<Self>) -> Waiting<()>;

    /// Waits until nothing more will arrive.
    fn receiving_ended(self: Arc<Self>) -> Waiting<()>;

    /// Charges all unread bytes from now on, because nobody holds a reservation for the stream's first window.
    fn charge_unread(&self) {}

    /// Lets the sender get so many `bytes` ahead of the reader instead of the default, but at least the smallest window.
    fn set_read_ahead(&self, bytes: usize);

    /// Lets the last bytes of a node that shuts down go ahead of a slow reader, as far as the peer has memory for them.
    fn lift_window(&self);

    /// How many bytes have arrived and are not read yet.
    fn unread(&self) -> usize;
}

pub(crate) type Waiting<T> = Pin<Box<dyn Future<Output = T> + Send + Sync>>;

/// How the directions of a stream have ended. One that this side has ended is `Ok`.
pub(crate) struct Ends {
    pub(crate) sending: Result<(), BidiError>,
    pub(crate) receiving: Result<(), BidiError>,
}

/// Why a stream has ended early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BidiError {
    /// The peer has reset or stopped it, with this code.
    Reset(u64),
    /// The link has ended.
    Link(AssociationError),
}
