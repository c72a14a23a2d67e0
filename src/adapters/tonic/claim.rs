//! [`Claim`]: the client's side of a [parked](crate::messaging::rpc::feed::parked) response.

use bytes::{BufMut, BytesMut};
use rand_xoshiro::rand_core::Rng;

use crate::error::CallError;
use crate::messaging::rpc::call::Call;
use crate::messaging::rpc::feed::client::{Items, subscribe};
use crate::payload::context::CallContext;
use crate::payload::grpc::Part;
use crate::peer::Peer;
use crate::transport::WeakTransport;
use crate::wire::codec::put_bytes;

/// Not a counter, because the server may still have the tokens of an earlier process.
pub(super) fn new_token(peer: &Peer) -> u64 {
    peer.0.node.public().random().next_u64()
}

/// The right to the rest of a response. Dropping it makes the server drop the handler's stream.
pub(super) struct Claim {
    node: WeakTransport,
    pub(super) peer: Peer,
    token: u64,
    /// Set when the subscription has reached the server. Cancelling that then drops the stream.
    pub(super) is_redeemed: bool,
}

impl Claim {
    pub(super) fn subscribe(&self) -> Result<Items, CallError> {
        let mut request = BytesMut::new();
        put_bytes(&mut request, b"");
        request.put_u64(self.token);
        let node = self.node.upgrade().ok_or(CallError::ShuttingDown)?;
        subscribe(node.grpc_clients(), &self.peer, request.freeze(), true, CallContext::new())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Without a connection, the server drops the response by itself.
        if !self.is_redeemed
            && self.peer.is_connected()
            && let Some(node) = self.node.upgrade()
        {
            node.grpc_clients().release(&self.peer, self.token);
        }
    }
}

/// The first part of a response, and whether it shows that the RPC has failed.
pub(super) type First = Result<Part, Part>;

/// A call for which the server may park a response. Dropping it releases that.
pub(super) struct Calling {
    pub(super) call: Call<First>,
    pub(super) node: WeakTransport,
    /// That of the request. `None` once nothing can be parked under it, or a [`Claim`] has it.
    pub(super) token: Option<u64>,
}

impl Calling {
    /// Waits for the response, which has a claim if it goes on.
    pub(super) async fn response(&mut self) -> Result<(First, Option<Claim>), CallError> {
        let first = (&mut self.call).await.inspect_err(|error| {
            // The server keeps the deadline too.
            self.token.take_if(|_| error.is_unhandled() || *error == CallError::DeadlinePassed);
        })?;
        let (Ok(part) | Err(part)) = &first;
        self.token = part.rest;
        Ok((first, self.take_claim()))
    }

    fn take_claim(&mut self) -> Option<Claim> {
        let token = self.token.take().filter(|_| self.call.is_sent())?;
        let (node, peer) = (self.node.clone(), self.call.peer().clone());
        Some(Claim { node, peer, token, is_redeemed: false })
    }
}

impl Drop for Calling {
    fn drop(&mut self) {
        drop(self.take_claim());
    }
}
