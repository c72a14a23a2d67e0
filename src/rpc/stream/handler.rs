//! The user's handlers for byte streams.

use std::pin::Pin;
use std::sync::Arc;

use super::ByteStream;
use crate::tell::handler::{PANICKED, finish};
use crate::tell::received::Outcome;

pub(crate) struct StreamHandler {
    handle: Box<dyn Fn(ByteStream) -> Handling + Send + Sync>,
    /// Whether its streams carry typed requests, which it intercepts and measures itself.
    pub(crate) is_carrier: bool,
}

/// Returns the error's text if the handler fails.
type Handling = Pin<Box<dyn Future<Output = Option<String>> + Send>>;

impl StreamHandler {
    pub(crate) fn new<F, R>(handler: F) -> Self
    where
        F: Fn(ByteStream) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let handler = Arc::new(handler);
        let handle = Box::new(move |stream| -> Handling {
            let handler = Arc::clone(&handler);
            Box::pin(async move {
                let failure = finish(|| async { handler(stream).await.error() }).await;
                failure.unwrap_or_else(|| Some(PANICKED.into()))
            })
        });
        Self { handle, is_carrier: false }
    }

    pub(crate) fn carrier(self) -> Self {
        Self { is_carrier: true, ..self }
    }

    pub(crate) fn handle(&self, stream: ByteStream) -> Handling {
        (self.handle)(stream)
    }
}
