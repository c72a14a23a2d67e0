//! Runs tonic's generated clients and servers on the node's connections (feature `tonic`). `.proto` files, generated code and
//! handlers stay as they are. These lines change:
//!
//! | | with tonic's transport | with a node |
//! |---|---|---|
//! | server | `Server::builder().add_service(service).serve(address).await?` | [`serve`]`(&node, service)?` |
//! | client | `Channel::from_static(url).connect().await?` | [`Endpoint`]`::from_static(url).credentials(&secret).connect().await?` |
//!
//! A node that knows its server's address can also use [`Channel::new`]:
//!
//! ```
//! use cluster_quic::tonic::{Channel, serve};
//! use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
//! # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
//! # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
//! let (_reporter, service) = tonic_health::server::health_reporter();
//! serve(&b, service)?;
//!
//! let mut client = HealthClient::new(Channel::new(&a, b.address()));
//! client.check(HealthCheckRequest::default()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! `docs/tonic.md` has the steps, the status codes, and what differs from tonic's transport.

// An RPC whose request is complete at once travels as a call, and any other as a typed stream. If the response to a call is not
// complete at once, its rest follows on a stream of its own.
//
// * `channel` and `server` are the two ends, and `endpoint` finds the server behind a URL.
// * `parts` turns a body into the parts that are sent, and `response` turns those that a client receives into a body.
// * `calling` and `rest` receive such a stream.

mod calling;
mod channel;
mod codes;
mod endpoint;
mod parts;
mod response;
mod rest;
mod server;
mod timeout;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::{Code, Status};

pub use self::channel::Channel;
pub use self::endpoint::Endpoint;
pub use self::server::{serve, serve_routes};
pub use self::timeout::Timeout;
use crate::error::CallError;
use crate::payload::cbor;
use crate::payload::grpc::{MAX_FIELDS, Part, decode_fields, encode_fields};
use crate::typed::status::code_of;
use crate::wire::address::Address;
use crate::wire::items::Frame;

/// The time limit of an RPC without one, because every call needs a deadline.
const UNLIMITED: Duration = Duration::from_hours(20 * 365 * 24);

/// The code that gRPC specifies for a failure of the transport.
fn code_for(error: &CallError) -> Code {
    match error {
        // The handler has panicked.
        CallError::Failed(_) => Code::Unknown,
        CallError::QuestionRefused(_) => Code::Internal,
        // The server has dropped the stream, as at the deadline of its shutdown.
        CallError::Cancelled => Code::Unavailable,
        error => Code::from_i32(code_of(error) as i32),
    }
}

fn status_for(error: CallError) -> Status {
    caused_by(Status::new(code_for(&error), error.to_string()), error)
}

fn caused_by(mut status: Status, source: impl std::error::Error + Send + Sync + 'static) -> Status {
    status.set_source(Arc::new(source));
    status
}

fn authority_of(address: &Address) -> Option<Authority> {
    address.to_string().rsplit_once('@')?.1.parse().ok()
}

/// The `grpc-status` in headers or trailers.
fn code_in(fields: &HeaderMap) -> Option<Code> {
    fields.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()))
}

fn decode_part(payload: &Bytes) -> Result<Part, CallError> {
    cbor::decode_sharing(payload).map_err(CallError::Decode)
}

fn decode_item(item: Frame) -> Result<Part, CallError> {
    Part::decode(item.body, item.more).map_err(CallError::Decode)
}

fn encode_headers(headers: &HeaderMap) -> Result<Bytes, Status> {
    let fields = headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()));
    encode_fields(fields).ok_or_else(|| {
        Status::resource_exhausted(format!("the metadata exceeds the limit of {MAX_FIELDS} bytes"))
    })
}

fn decode_headers(encoded: &Bytes) -> Result<HeaderMap, CallError> {
    let mut headers = HeaderMap::new();
    let add = |name, value| {
        let value = HeaderValue::from_maybe_shared(encoded.slice_ref(value)).ok()?;
        headers.try_append(HeaderName::from_bytes(name).ok()?, value).ok().map(drop)
    };
    decode_fields(encoded, add).ok_or_else(|| CallError::Decode("malformed metadata".into()))?;
    Ok(headers)
}
