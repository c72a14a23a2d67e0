//! Writes and reads whole messages on bidirectional streams.

use std::future::poll_fn;

use bytes::{Bytes, BytesMut};
use tokio::io::ReadBuf;

use crate::link::{BidiError, ReceiveHalf, SendHalf};
use crate::peer::inbound::Grant;
use crate::wire::frame::CHUNK;

pub(crate) async fn write_all(
    out: &mut (impl SendHalf + ?Sized),
    mut bytes: Bytes,
) -> Result<(), BidiError> {
    while !bytes.is_empty() {
        poll_fn(|cx| out.poll_write(cx, &mut bytes)).await?;
    }
    Ok(())
}

/// Receives `len` bytes.
pub(crate) async fn receive(
    arriving: &mut (impl ReceiveHalf + ?Sized),
    len: usize,
    capacity: Option<&Grant>,
) -> Result<BytesMut, BidiError> {
    let mut message = BytesMut::new();
    if capacity.is_some_and(Grant::is_backed) {
        message.reserve(len);
    }
    while message.len() < len {
        // In steps, because a peer may announce much and send little.
        let begin = message.len();
        message.resize(len.min(begin + CHUNK), 0);
        read_exact(arriving, &mut message[begin..]).await?;
    }
    Ok(message)
}

/// Fills `buf`. If the peer's message ends before that, the stream counts as reset.
pub(crate) async fn read_exact(
    arriving: &mut (impl ReceiveHalf + ?Sized),
    buf: &mut [u8],
) -> Result<(), BidiError> {
    let mut buf = ReadBuf::new(buf);
    while buf.remaining() > 0 {
        let before = buf.remaining();
        poll_fn(|cx| arriving.poll_read(cx, &mut buf)).await?;
        if buf.remaining() == before {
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
