//! tonic's generated clients and servers on a node.
//!
//! `both` runs each case over this transport and over tonic's own. The other modules have what only a node does.

mod both;
mod data;
mod endpoint;
mod node;
mod pair;
mod pushed;

use std::time::Duration;

use interop::{Message, Server, TestServer};
use tokio::sync::mpsc;
use tonic::codec::CompressionEncoding;
use tonic::{Request, Status, Streaming};

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);
/// Longer than any test, in milliseconds.
const FOR_EVER: u64 = 1_000_000_000;

fn service(server: &Server) -> TestServer<Server> {
    TestServer::new(server.clone())
        .accept_compressed(CompressionEncoding::Gzip)
        .send_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(usize::MAX)
}

/// The messages of a request that is not complete at once.
fn messages() -> (mpsc::UnboundedSender<Message>, impl futures_core::Stream<Item = Message> + Send)
{
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)))
}

fn sleeping(sizes: &[u64], sleep_ms: u64) -> Message {
    Message { sleep_ms, ..Message::new(0, sizes) }
}

fn within<T>(limit: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request
}

/// The sizes of all responses.
async fn sizes(responses: &mut Streaming<Message>) -> Result<Vec<u64>, Status> {
    let mut sizes = Vec::new();
    while let Some(response) = responses.message().await? {
        sizes.push(response.payload.len() as u64);
    }
    Ok(sizes)
}

/// An upload to which the server responds before it reads.
fn detached<T>(messages: T) -> Request<T> {
    let mut request = Request::new(messages);
    request.metadata_mut().insert(interop::DETACH, 1.into());
    request
}
