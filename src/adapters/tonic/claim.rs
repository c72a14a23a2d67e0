//! The client's right to the rest of a response, which the server [pushes](crate::messaging::rpc::feed::pushed). A server on 0.1.4
//! [parks](crate::messaging::rpc::feed::legacy::parked) it instead, until the client redeems its [`Claim`].

use bytes::{BufMut, BytesMut};
use rand_xoshiro::rand_core::Rng;
use tokio::sync::watch;

use crate::error::CallError;
use crate::messaging::rpc::call::Call;
use crate::messaging::rpc::feed::legacy::client::{Items, subscribe};
use crate::messaging::rpc::feed::pushed::Expected;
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
    peer: Peer,
    token: u64,
    /// A receiver of the peer's `continuing`, until it has subscribed.
    continuing: Option<watch::Receiver<()>>,
    /// Set when the subscription has reached the server. Cancelling that then drops the stream.
    pub(super) is_redeemed: bool,
}

impl Claim {
    pub(super) fn subscribe(&mut self) -> Result<Items, CallError> {
        let _continuing = self.continuing.take();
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
        let may_park = || {
            self.peer.0.status().link.as_ref().is_some_and(|link| !link.extensions().own_streams)
        };
        if !self.is_redeemed
            && may_park()
            && let Some(node) = self.node.upgrade()
        {
            node.grpc_clients().release(&self.peer, self.token);
        }
    }
}

/// How a response goes on after its first part.
pub(super) enum Continuation {
    /// With a receiver of the peer's `continuing`.
    Pushed(Expected, watch::Receiver<()>),
    Parked(Claim),
}

/// The first part of a response, and whether it shows that the RPC has failed.
pub(super) type First = Result<Part, Part>;

/// A call for which the server may push or park a response. Dropping it cancels that.
pub(super) struct Calling {
    pub(super) call: Call<First>,
    node: WeakTransport,
    /// That of the request. `None` once nothing can be parked under it, or a [`Claim`] has it.
    token: Option<u64>,
    continuing: watch::Receiver<()>,
    expected: Option<Expected>,
}

impl Calling {
    pub(super) fn new(call: Call<First>, node: WeakTransport, token: u64) -> Self {
        let continuing = call.peer().0.limits().continuing.subscribe();
        let expected =
            node.upgrade().map(|node| node.handlers().grpc.awaited.expect(call.peer(), token));
        Self { call, node, token: Some(token), continuing, expected }
    }

    /// Waits for the response.
    pub(super) async fn response(&mut self) -> Result<(First, Option<Continuation>), CallError> {
        let first = (&mut self.call).await.inspect_err(|error| {
            // The server keeps the deadline too.
            self.token.take_if(|_| error.is_unhandled() || *error == CallError::DeadlinePassed);
        })?;
        let (Ok(part) | Err(part)) = &first;
        self.token = part.rest;
        if part.pushed {
            let expected = self.expected.take().ok_or(CallError::Cancelled)?;
            return Ok((first, Some(Continuation::Pushed(expected, self.continuing.clone()))));
        }
        Ok((first, self.take_claim().map(Continuation::Parked)))
    }

    fn take_claim(&mut self) -> Option<Claim> {
        let token = self.token.take().filter(|_| self.call.is_sent())?;
        let (node, peer) = (self.node.clone(), self.call.peer().clone());
        let continuing = Some(self.continuing.clone());
        Some(Claim { node, peer, token, continuing, is_redeemed: false })
    }
}

impl Drop for Calling {
    fn drop(&mut self) {
        drop(self.take_claim());
    }
}
