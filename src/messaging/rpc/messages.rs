//! Writes and reads whole messages on bidirectional streams.

use std::future::poll_fn;
use std::mem;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::ReadBuf;
use tokio::runtime::Handle;

use crate::admission::held::Held;
use crate::backend::{BidiError, ReceiveHalf, SendHalf};
use crate::node_state::NodeState;
use crate::node_state::buffers::Buffers;
use crate::util::tasks::run_unlocked;
use crate::wire::frame::CHUNK;

struct Keeping<B, T> {
    bytes: B,
    _kept: T,
}

impl<B: AsRef<[u8]>, T> AsRef<[u8]> for Keeping<B, T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

/// Bytes for the transport, which keep `kept` until it has dropped them.
pub(crate) fn keeping(
    bytes: impl AsRef<[u8]> + Send + 'static,
    kept: impl Send + 'static,
) -> Bytes {
    Bytes::from_owner(Keeping { bytes, _kept: kept })
}

pub(crate) async fn write_all(
    out: &mut (impl SendHalf + ?Sized),
    mut bytes: Bytes,
) -> Result<(), BidiError> {
    while !bytes.is_empty() {
        poll_fn(|cx| out.poll_write(cx, &mut bytes)).await?;
    }
    Ok(())
}

/// The application's bytes, whose owner may run any code when it is dropped. Both backends drop sent bytes under their locks.
struct Lent {
    bytes: Bytes,
    application: Handle,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let bytes = mem::take(&mut self.bytes);
        run_unlocked(&self.application, move || drop(bytes));
    }
}

/// The bytes to write.
pub(crate) fn parts_of(mut held: Held, node: &NodeState) -> impl Iterator<Item = Bytes> + use<> {
    if let Some(shared) = held.message.shared_mut() {
        let (bytes, application) = (mem::take(shared), node.application.clone());
        *shared = Bytes::from_owner(Lent { bytes, application });
    }
    held.into_parts()
}

/// Receives `len` bytes, which are so few that their buffer may be allocated at once.
pub(crate) async fn receive(
    arriving: &mut (impl ReceiveHalf + ?Sized),
    len: usize,
) -> Result<BytesMut, BidiError> {
    let mut message = BytesMut::with_capacity(len);
    read_exact(arriving, (&mut message).limit(len)).await?;
    Ok(message)
}

/// Receives a request or response of `len` bytes, for which the caller has the memory. It has read the first
/// ones, `begun`, already.
pub(crate) async fn receive_message(
    arriving: &mut (impl ReceiveHalf + ?Sized),
    begun: &[u8],
    len: usize,
    buffers: &Buffers,
) -> Result<Bytes, BidiError> {
    let mut message = BytesMut::new();
    if !begun.is_empty() {
        buffers.make_room(&mut message, begun.len(), len);
        message.extend_from_slice(begun);
    }
    while message.len() < len {
        let arrived = message.len();
        buffers.make_room(&mut message, arrived + 1, len);
        // In steps, each of which counts against the task's budget and may return credit.
        let room = CHUNK.min(message.capacity().min(len) - arrived);
        read_exact(arriving, (&mut message).limit(room)).await?;
    }
    expect_end(arriving).await?;
    Ok(message.freeze())
}

/// Fills `buf`. If the peer's message ends before that, the stream counts as reset.
pub(crate) async fn read_exact(
    arriving: &mut (impl ReceiveHalf + ?Sized),
    mut buf: impl BufMut,
) -> Result<(), BidiError> {
    while let before @ 1.. = buf.remaining_mut() {
        poll_fn(|cx| arriving.poll_read(cx, &mut buf)).await?;
        if buf.remaining_mut() == before {
            return Err(BidiError::Reset(0));
        }
    }
    Ok(())
}

/// Checks that the peer's message ends here.
pub(crate) async fn expect_end(
    arriving: &mut (impl ReceiveHalf + ?Sized),
) -> Result<(), BidiError> {
    let mut one = [0];
    let mut buf = ReadBuf::new(&mut one);
    poll_fn(|cx| arriving.poll_read(cx, &mut buf)).await?;
    if buf.filled().is_empty() { Ok(()) } else { Err(BidiError::Reset(0)) }
}
