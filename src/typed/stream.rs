//! What an [`Upload`] and a [`Duplex`] share.

mod duplex;
mod sender;
mod upload;

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ItemReceiver;
use super::outflow::Outflow;
use super::receiver::{Errors, Inflow};
use super::watch::Watch;
use crate::error::{CallError, HandlerExists};
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::messaging::rpc::typed_stream::{Cancel, Handling, Last, TypedStreamHandler};
use crate::node_state::NodeState;
use crate::payload::cbor;
use crate::peer::Peer;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::table::RequestKind;
use crate::transport::ClusterTransport;
use crate::typed::frames::encode_value;
use crate::wire::items::{Frame, Kind};
pub use duplex::Duplex;
pub use sender::ItemSender;
pub use upload::{Upload, Uploading};

/// The first frame of a stream.
pub(super) fn encode_request(request: &impl Serialize) -> Result<Bytes, CallError> {
    encode_value(Kind::Subscribe, request)
}

/// Sets a handler, whose future returns the last frame.
fn serve<Q, T, E, F, A>(
    node: &ClusterTransport,
    name: &'static str,
    cancel: Cancel,
    read_ahead: Option<usize>,
    handler: F,
) -> Result<(), HandlerExists>
where
    Q: DeserializeOwned + Send + 'static,
    T: 'static,
    E: DeserializeOwned + 'static,
    F: Fn(Peer, Q, ItemReceiver<T, E>, Outflow) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Last, CallError>> + Send + 'static,
{
    let handler = Arc::new(handler);
    let handle = Box::new(
        move |from: Peer, _: &str, request: Bytes, reader, writer: FrameWriter| -> Handling {
            let handler = Arc::clone(&handler);
            Box::pin(async move {
                let decoded = cbor::decode(&request).map_err(CallError::QuestionRefused)?;
                drop(request);
                writer.set_read_ahead(read_ahead);
                writer.send(Frame::encode(Kind::Accepted, &[])).await?;
                let inflow = Inflow::new(reader, Watch::default(), &writer.node);
                let errors = Errors::new(name, Some(Arc::clone(writer.node.public())), &from);
                let items = ItemReceiver::new(inflow, errors);
                handler(from, decoded, items, Outflow::new(writer, Watch::default())).await
            })
        },
    );
    node.start_loopback();
    let handler = TypedStreamHandler { cancel, handle };
    node.handlers().typed_streams.set(RequestKind::TypedStream, name, handler)
}

fn encode_error(node: &NodeState, error: &impl Serialize) -> Result<Bytes, CallError> {
    node.as_origin(|| encode_value(Kind::Error, error))
}

/// Encodes what a handler has returned.
fn last<R: Serialize>(
    node: &NodeState,
    result: Result<Option<R>, impl Serialize>,
) -> Result<Last, CallError> {
    let (frame, outcome) = match result {
        Ok(None) => (Ok(Bytes::new()), Ok(())),
        Ok(Some(response)) => (encode_value(Kind::Item, &response), Ok(())),
        Err(error) => (encode_error(node, &error), Err(Failure::APPLICATION)),
    };
    let unencodable = |error| CallError::Failed(format!("cannot encode the response: {error}"));
    Ok(Last(frame.map_err(unencodable)?, outcome))
}
