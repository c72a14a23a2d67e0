//! [`Held`]: a request or response that was admitted, with all that it has taken.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::permits::Permit;
use super::transfers::Transfer;
use crate::node_state::memory::Charge;
use crate::util::byte_semaphore::{BytePermit, ByteSemaphore};
use crate::wire::message::Message;

/// Capacity for large messages is counted in units of so many bytes.
const GRAIN: usize = 1024;

/// Limits the bytes of large messages in flight.
pub(super) type Capacity = Arc<ByteSemaphore<GRAIN>>;

/// A message that keeps its capacity and its call's permit until the transport has dropped it. Without this a peer that
/// acknowledges nothing could make the transport hold any number of messages.
#[derive(Default)]
pub(crate) struct Held {
    pub(crate) message: Message,
    pub(super) memory: Option<Box<ResponseMemory>>,
    /// Set for a large response.
    pub(crate) transfer: Option<Box<Transfer>>,
    pub(super) _capacity: Option<Box<BytePermit<GRAIN>>>,
    _permit: Option<Permit>,
}

pub(super) struct ResponseMemory {
    pub(super) _own: Charge,
    /// Of its part that other responses may have too.
    pub(super) _shared: Option<Arc<Charge>>,
    /// Counts it among its method's unsent responses: to all peers, and to this one.
    pub(super) _unsent: [watch::Receiver<()>; 2],
}

/// One of the [parts](Message::parts) of a message.
struct Part(Arc<Held>, usize);

impl Held {
    /// For a message that needs no capacity.
    pub(crate) fn small(message: Message, permit: Option<&Permit>) -> Self {
        Self { message, memory: None, transfer: None, _capacity: None, _permit: permit.cloned() }
    }

    /// The bytes to write.
    pub(crate) fn into_parts(self) -> impl Iterator<Item = Bytes> {
        let held = Arc::new(self);
        let parts = (0..3).map(move |n| Part(Arc::clone(&held), n));
        parts.filter(|part| !part.as_ref().is_empty()).map(Bytes::from_owner)
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        self.0.message.parts()[self.1]
    }
}
