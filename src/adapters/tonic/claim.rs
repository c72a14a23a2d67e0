//! The client's right to the rest of a response, which the server [pushes](crate::messaging::rpc::feed::pushed). A server on 0.1.4
//! [parks](crate::messaging::rpc::compat::parked) it instead, until the client redeems its [`Claim`].

use std::sync::Arc;

use rand_xoshiro::rand_core::Rng;
use tokio::sync::watch;

use super::rest::Rest;
use crate::error::CallError;
use crate::messaging::rpc::call::Call;
use crate::messaging::rpc::compat::claim::Claim;
use crate::messaging::rpc::compat::client::Clients;
use crate::messaging::rpc::feed::pushed::Expected;
use crate::payload::grpc::Part;
use crate::peer::Peer;
use crate::transport::WeakTransport;

/// Not a counter, because the server may still have the tokens of an earlier process.
pub(super) fn new_token(peer: &Peer) -> u64 {
    peer.0.node.public().random().next_u64()
}

/// The first part of a response, and whether it shows that the RPC has failed.
pub(super) type First = Result<Part, Part>;

/// A call for which the server may push or park a response. Dropping it cancels that.
pub(super) struct Calling {
    pub(super) call: Call<First>,
    /// That of the request. `None` once nothing can be parked under it, or a [`Claim`] has it.
    token: Option<u64>,
    continuing: watch::Receiver<()>,
    /// Both are `None` if the node has ended.
    expected: Option<Expected>,
    compat: Option<Arc<Clients>>,
}

impl Calling {
    pub(super) fn new(call: Call<First>, node: &WeakTransport, token: u64) -> Self {
        let continuing = call.peer().0.limits().continuing.subscribe();
        let node = node.upgrade();
        let expected =
            node.as_ref().map(|node| node.handlers().grpc.awaited.expect(call.peer(), token));
        let compat = node.map(|node| Arc::clone(&node.handlers().compat));
        Self { call, token: Some(token), continuing, expected, compat }
    }

    /// Waits for the response.
    pub(super) async fn response(&mut self) -> Result<(First, Option<Rest>), CallError> {
        let first = (&mut self.call).await.inspect_err(|error| {
            // The server keeps the deadline too.
            self.token.take_if(|_| error.is_unhandled() || *error == CallError::DeadlinePassed);
        })?;
        let (Ok(part) | Err(part)) = &first;
        self.token = part.rest;
        let rest = if part.pushed {
            let expected = self.expected.take().ok_or(CallError::Cancelled)?;
            Some(Rest::pushed(expected, self.call.peer(), &self.continuing))
        } else {
            self.take_claim().map(Claim::redeem).transpose()?.map(Rest::Arrived)
        };
        Ok((first, rest))
    }

    fn take_claim(&mut self) -> Option<Claim> {
        let token = self.token.take().filter(|_| self.call.is_sent())?;
        Some(Claim::new(self.compat.take()?, self.call.peer().clone(), token))
    }
}

impl Drop for Calling {
    fn drop(&mut self) {
        drop(self.take_claim());
    }
}
