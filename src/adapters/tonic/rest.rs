//! [`Rest`]: the parts of a response after the first, which came with its call.

use std::task::{Context, Poll, ready};

use tokio::sync::watch;
use tokio::time::sleep;

use crate::error::{AssociationError, CallError};
use crate::messaging::rpc::feed::pushed::Expected;
use crate::messaging::rpc::typed_stream::frames::FrameReader;
use crate::peer::Peer;
use crate::util::tasks::BoxFuture;
use crate::wire::items::Frame;

pub(super) enum Rest {
    Expected(BoxFuture<'static, Result<FrameReader, CallError>>),
    Arrived(FrameReader),
}

impl Rest {
    /// `continuing` is a receiver of the `server`'s.
    pub(super) fn pushed(
        mut expected: Expected,
        server: &Peer,
        continuing: &watch::Receiver<()>,
    ) -> Self {
        match expected.stream.try_recv() {
            Ok(Ok(reader)) => Self::Arrived(reader),
            Ok(Err(refusal)) => Self::Expected(Box::pin(std::future::ready(Err(refusal)))),
            Err(_) => {
                Self::Expected(Box::pin(arrival(expected, server.clone(), continuing.clone())))
            }
        }
    }

    /// `None` after the last frame.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame>, CallError>> {
        loop {
            match self {
                Self::Expected(arrival) => {
                    *self = Self::Arrived(ready!(arrival.as_mut().poll(cx))?)
                }
                Self::Arrived(reader) => return reader.poll(cx),
            }
        }
    }
}

/// Waits for a stream that the server has opened before it sent the response, but that the response has overtaken.
async fn arrival(
    mut expected: Expected,
    server: Peer,
    _continuing: watch::Receiver<()>,
) -> Result<FrameReader, CallError> {
    let reason = tokio::select! {
        biased;
        Ok(pushed) = &mut expected.stream => return pushed,
        reason = server.core.disconnected() => reason,
        // A connection that delivers nothing for so long has ended, although another may have taken its place.
        () = sleep(2 * server.core.node.config.idle_timeout) => AssociationError::TimedOut,
    };
    Err(CallError::ConnectionLost(reason))
}
