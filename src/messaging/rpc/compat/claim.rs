//! [`Claim`]: a client's right to the rest of a gRPC response that the server has [parked](super::parked).

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, BytesMut};

use super::client::{Clients, Items, subscribe};
use crate::error::{AssociationError, CallError};
use crate::messaging::rpc::typed_stream::frames::{FrameReader, Source};
use crate::peer::Peer;
use crate::wire::codec::put_bytes;
use crate::wire::items::{Kind, Run};

/// Dropping it makes the server drop the handler's stream.
pub(crate) struct Claim {
    clients: Arc<Clients>,
    peer: Peer,
    /// `None` once the subscription has reached the server. Cancelling that then drops the stream.
    token: Option<u64>,
}

impl Claim {
    pub(crate) fn new(clients: Arc<Clients>, peer: Peer, token: u64) -> Self {
        Self { clients, peer, token: Some(token) }
    }

    pub(crate) fn redeem(self) -> Result<FrameReader, CallError> {
        let mut request = BytesMut::new();
        put_bytes(&mut request, b"");
        request.put_u64(self.token.unwrap_or_default());
        let request = (Kind::Subscribe, request.freeze());
        let items = subscribe(&self.clients, &self.peer, super::GRPC_STREAM, request, true)?;
        let node = Arc::clone(&self.peer.0.node);
        Ok(FrameReader::new(Redeemed { items, claim: self }).of_subscription(&node))
    }
}

struct Redeemed {
    items: Items,
    claim: Claim,
}

impl Source for Redeemed {
    fn poll_run(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Run>, CallError>> {
        let run = ready!(self.items.poll_run(cx))?;
        self.claim.token = None;
        // The server has restarted, or has waited for the claim in vain. In each case the handler has run.
        if run.iter().flat_map(Run::headers).any(|header| header.kind == Kind::NoHandler) {
            return Poll::Ready(Err(CallError::ConnectionLost(AssociationError::Reset)));
        }
        Poll::Ready(Ok(run))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Without a connection, the server drops the response by itself.
        let may_park = || {
            self.peer.0.status().link.as_ref().is_some_and(|link| !link.extensions().own_streams)
        };
        if let Some(token) = self.token
            && may_park()
        {
            self.clients.release(&self.peer, token);
        }
    }
}
