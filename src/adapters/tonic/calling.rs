//! [`Calling`]: a call for whose response the server may [push](crate::messaging::rpc::feed::pushed) further parts.

use tokio::sync::watch;

use super::rest::Rest;
use crate::error::CallError;
use crate::messaging::rpc::call::Call;
use crate::messaging::rpc::feed::pushed::Expected;
use crate::payload::grpc::Part;
use crate::peer::Peer;
use crate::transport::WeakTransport;

/// Not a counter, because the server may still have the tokens of an earlier process.
pub(super) fn new_token(peer: &Peer) -> u64 {
    peer.core.node.public().random().next_u64()
}

/// The first part of a response, and whether it shows that the RPC has failed.
pub(super) type First = Result<Part, Part>;

/// Dropping it cancels the call, and a stream that the server pushes for it.
pub(super) struct Calling {
    pub(super) call: Call<First>,
    continuing: watch::Receiver<()>,
    /// `None` if the node has ended.
    expected: Option<Expected>,
}

impl Calling {
    pub(super) fn new(call: Call<First>, node: &WeakTransport, token: u64) -> Self {
        let continuing = call.peer().core.limits().continuing.subscribe();
        let expected =
            node.upgrade().map(|node| node.handlers().grpc.awaited.expect(call.peer(), token));
        Self { call, continuing, expected }
    }

    /// Waits for the response.
    pub(super) async fn response(&mut self) -> Result<(First, Option<Rest>), CallError> {
        let first = (&mut self.call).await?;
        let (Ok(part) | Err(part)) = &first;
        if !part.pushed {
            return Ok((first, None));
        }
        let expected = self.expected.take().ok_or(CallError::Cancelled)?;
        Ok((first, Some(Rest::pushed(expected, self.call.peer(), &self.continuing))))
    }
}
