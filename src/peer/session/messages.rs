//! Writes and reads whole messages on bidirectional streams.

use std::future::poll_fn;

use bytes::{Bytes, BytesMut};
use tokio::io::ReadBuf;

use crate::link::{BidiError, ReceiveHalf, SendHalf};
use crate::peer::inbound::Grant;
use crate::wire::buffer::{capacity_for, reallocate};
use crate::wire::frame::PIECE;

/// Sends a whole message, and ends this direction.
pub(super) async fn send(out: &mut impl SendHalf, message: Bytes) -> Result<(), BidiError> {
    write_all(out, message).await?;
    out.finish();
    Ok(())
}

pub(super) async fn write_all(out: &mut impl SendHalf, mut bytes: Bytes) -> Result<(), BidiError> {
    while !bytes.is_empty() {
        poll_fn(|cx| out.poll_write(cx, &mut bytes)).await?;
    }
    Ok(())
}

/// Receives `len` bytes.
pub(super) async fn receive(
    arriving: &mut impl ReceiveHalf,
    len: usize,
    capacity: Option<&Grant>,
) -> Result<BytesMut, BidiError> {
    let is_backed = capacity.is_some_and(Grant::is_backed);
    let mut message = BytesMut::with_capacity(if is_backed { len } else { capacity_for(len, 0) });
    while message.len() < len {
        let begin = message.len();
        if begin == message.capacity() {
            reallocate(&mut message, capacity_for(len, begin));
        }
        // In steps, so that memory is touched only when it is needed.
        message.resize(len.min(message.capacity()).min(begin + PIECE), 0);
        read_exact(arriving, &mut message[begin..]).await?;
    }
    Ok(message)
}

/// Fills `buf`. If the peer's message ends before that, the stream counts as reset.
pub(super) async fn read_exact(
    arriving: &mut impl ReceiveHalf,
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
pub(super) async fn expect_end(arriving: &mut impl ReceiveHalf) -> Result<(), BidiError> {
    let mut one = [0];
    let mut buf = ReadBuf::new(&mut one);
    poll_fn(|cx| arriving.poll_read(cx, &mut buf)).await?;
    if buf.filled().is_empty() { Ok(()) } else { Err(BidiError::Reset(0)) }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use super::*;

    struct Packets(Bytes);

    impl ReceiveHalf for Packets {
        fn poll_read(
            &mut self,
            _: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<Result<(), BidiError>> {
            buf.put_slice(&self.0.split_to(self.0.len().min(buf.remaining()).min(1200)));
            Poll::Ready(Ok(()))
        }

        fn stop(&mut self, _: u64) {}
    }

    #[tokio::test]
    async fn a_message_holds_no_more_memory_than_its_length() {
        let stream: Bytes = (0..2 << 20).map(|n| (n % 251) as u8).collect();
        for len in [0, 1, (64 << 10) + 1, PIECE, PIECE + 1, (1 << 20) + 1] {
            let message = receive(&mut Packets(stream.clone()), len, None).await.unwrap();
            assert!(message == stream[..len]);
            assert_eq!(message.capacity(), len);
        }
    }
}
