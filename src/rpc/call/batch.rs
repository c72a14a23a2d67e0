//! Both ends of a batch: small calls that are ready together share one stream, because a stream each costs a third of their CPU time.
//!
//! Each batch has a new stream, so a lost packet delays no call of another batch. A large response moves to a stream of its own.

pub(crate) mod client;
pub(crate) mod server;

use bytes::{Bytes, BytesMut};

/// Copies of messages, which keep their originals until the transport has dropped them. Those hold the permits of their calls.
struct Joined<T> {
    copies: BytesMut,
    _originals: T,
}

fn joined(copies: BytesMut, originals: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Joined { copies, _originals: originals })
}

impl<T> AsRef<[u8]> for Joined<T> {
    fn as_ref(&self) -> &[u8] {
        &self.copies
    }
}
