//! The gRPC service, its messages and its tuning.
//!
//! A stream of tells makes them as the connection asks for them, and always has one ready, so that tonic puts many into one
//! buffer. The receiver's windows and frames are larger than HTTP/2's defaults of 64 KiB and 16 KiB.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use tokio_stream::Stream;
use tonic::codec::BufferSettings;
use tonic_prost::{ProstDecoder, ProstEncoder};

#[allow(unreachable_pub, reason = "as tonic generates it")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Node.rs"));
}

pub(crate) use generated::node_client::NodeClient;
pub(crate) use generated::node_server::{Node, NodeServer};

/// What a call may have on its way.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 8 << 20;
pub(crate) const FRAME: u32 = 128 << 10;

/// How much is encoded before any of it goes to the connection: as much as fits a frame.
const YIELD: usize = 64 << 10;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Tell {
    #[prost(string, tag = "1")]
    pub(crate) target_path: String,
    #[prost(string, tag = "2")]
    pub(crate) manifest: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) payload: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Done {}

/// prost, with larger buffers.
pub(crate) struct Codec<T, U>(std::marker::PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(std::marker::PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: prost::Message + Send + 'static,
    U: prost::Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(2 * YIELD, YIELD))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(2 * YIELD, YIELD))
    }
}

/// An iterator as a stream that never waits. Those of libraries pause every few items, which would send
/// what there is of a buffer.
pub(crate) struct Ready<I>(pub(crate) I);

impl<I: Iterator + Unpin> Stream for Ready<I> {
    type Item = I::Item;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<I::Item>> {
        Poll::Ready(self.0.next())
    }
}

/// A payload that is cut off a buffer, which is allocated for many.
pub(crate) fn payload(buffer: &mut BytesMut, sequence: u64, len: usize) -> Bytes {
    if buffer.capacity() < len {
        buffer.reserve(len.max(64 << 10));
    }
    buffer.extend_from_slice(&sequence.to_le_bytes());
    buffer.resize(len, 0x5a);
    buffer.split().freeze()
}
