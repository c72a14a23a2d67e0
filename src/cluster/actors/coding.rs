//! Supports the references in messages. serde has no way to pass those their node, so it is in a task-local.

use std::sync::Arc;
use std::time::Duration;

use serde::de::{DeserializeOwned, Error};
use serde::ser;

use super::ActorsCore;
use crate::payload::cbor::Sender;
use crate::payload::raw;

tokio::task_local! {
    /// The node for which a message is being decoded, and the age of that message. The handles in it send through that node.
    static RECEIVER: (Arc<ActorsCore>, Duration);
}

impl ActorsCore {
    /// Decodes a message that may hold handles. Its `age` is the time that it is known to have waited since it was encoded.
    pub(crate) fn decode<M: DeserializeOwned>(
        &self,
        sender: Sender,
        payload: &[u8],
        age: Duration,
    ) -> Result<M, String> {
        RECEIVER.sync_scope((self.arc(), age), || raw::decode_from(sender, payload))
    }
}

/// Fails outside of a message, where the `reference` could never be read again. The error says what to do `instead`.
pub(crate) fn check_encoding<E: ser::Error>(reference: &str, instead: &str) -> Result<(), E> {
    raw::is_encoding_message().ok_or_else(|| {
        E::custom(format_args!("{reference} can only be in a message to an actor or an entity, or in its reply: {instead}"))
    })
}

/// Whether this thread is decoding a message.
pub(super) fn is_decoding() -> bool {
    RECEIVER.try_with(|_| ()).is_ok()
}

/// That of the message which this thread is decoding.
pub(super) fn age_of_message() -> Duration {
    RECEIVER.try_with(|(_, age)| *age).unwrap_or_default()
}

/// The node for which a handle is being decoded.
pub(crate) fn receiver<E: Error>() -> Result<Arc<ActorsCore>, E> {
    let outside = "an `ActorHandle`, `EntityRef` or `ReplyTo` can only be in a message to an actor, or in its reply";
    RECEIVER.try_with(|(actors, _)| Arc::clone(actors)).map_err(|_| E::custom(outside))
}
