//! [`Rest`]: the parts of a response after the first, which came with its call.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::watch;
use tokio::time::sleep;

use super::claim::{Claim, Continuation};
use super::decode_item;
use crate::error::{AssociationError, CallError};
use crate::messaging::rpc::feed::client::Items;
use crate::messaging::rpc::feed::legacy::client as legacy;
use crate::messaging::rpc::feed::pushed::Expected;
use crate::payload::grpc::Part;
use crate::peer::Peer;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::stats::Side;
use crate::util::tasks::BoxFuture;
use crate::wire::items::{Abort, Frame, Kind};

pub(super) struct Rest {
    source: Source,
    peer: Peer,
    path: Arc<str>,
}

enum Source {
    Expected(BoxFuture<'static, Result<Items, CallError>>),
    Pushed(Items),
    Parked(Box<(legacy::Items, Claim)>),
}

impl Rest {
    pub(super) fn new(rest: Continuation, peer: Peer, path: Arc<str>) -> Result<Self, CallError> {
        let source = match rest {
            Continuation::Pushed(mut expected, continuing) => match expected.stream.try_recv() {
                Ok(items) => Source::Pushed(items),
                Err(_) => Source::Expected(Box::pin(arrival(expected, peer.clone(), continuing))),
            },
            Continuation::Parked(mut claim) => {
                Source::Parked(Box::new((claim.subscribe()?, claim)))
            }
        };
        Ok(Self { source, peer, path })
    }

    /// `None` after the last part.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Part>, CallError>> {
        loop {
            let frame = ready!(self.poll_frame(cx))?;
            return Poll::Ready(match frame.kind {
                Kind::Accepted => continue,
                Kind::Item => decode_item(frame).map(Some),
                Kind::End => Ok(None),
                // A server that parks has restarted, or has waited for the claim in vain. In each case the handler has run.
                Kind::NoHandler | Kind::ShuttingDown => {
                    Err(CallError::ConnectionLost(AssociationError::Reset))
                }
                _ => Err(CallError::aborted(Abort::parse(&frame))),
            });
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, CallError>> {
        match &mut self.source {
            Source::Expected(arrival) => {
                self.source = Source::Pushed(ready!(arrival.as_mut().poll(cx))?);
                self.poll_frame(cx)
            }
            Source::Pushed(items) => items.poll(cx),
            Source::Parked(parked) => {
                let (items, claim) = &mut **parked;
                let frame = ready!(items.poll(cx))?;
                claim.is_redeemed = true;
                Poll::Ready(Ok(frame))
            }
        }
    }

    /// The metrics have counted the call as a success, so only a failure is news.
    pub(super) fn end(self, outcome: Result<(), Failure>) {
        if let (Err(failure), Some(pipeline)) = (outcome, self.peer.0.pipeline.upgrade()) {
            pipeline.stats.count_late(Side::Client, &self.path, failure);
        }
    }
}

/// Waits for a stream that the server has opened before it sent the response, but that the response has overtaken.
async fn arrival(
    mut expected: Expected,
    server: Peer,
    _continuing: watch::Receiver<()>,
) -> Result<Items, CallError> {
    let reason = tokio::select! {
        biased;
        Ok(items) = &mut expected.stream => return Ok(items),
        reason = server.0.disconnected() => reason,
        // A connection that delivers nothing for so long has ended, although another may have taken its place.
        () = sleep(2 * server.0.node.config.idle_timeout) => AssociationError::TimedOut,
    };
    Err(CallError::ConnectionLost(reason))
}
