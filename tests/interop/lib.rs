//! A gRPC service with all four kinds of RPC, and a server with the features that gRPC's interop test descriptions ask for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status, Streaming};

#[allow(missing_docs, unreachable_pub, reason = "as tonic generates it")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/interop.Test.rs"));
}

pub use generated::test_client::TestClient;
pub use generated::test_server::{Test, TestServer};

/// The server returns this key among its headers.
pub const ECHO_INITIAL: &str = "x-grpc-test-echo-initial";
/// The server returns this key among the trailers of a stream.
pub const ECHO_TRAILING: &str = "x-grpc-test-echo-trailing-bin";
/// With this key, the server responds to an upload at once, and reads it in a task.
pub const DETACH: &str = "x-detach";
/// The details of each status that a request asks for.
pub const DETAILS: &[u8] = b"\x00\xffdetails";

/// Every request and response.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    /// Any bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub payload: Bytes,
    /// The sizes of the responses' payloads. In the response to an upload, the sum of its payloads' sizes.
    #[prost(uint64, repeated, tag = "2")]
    pub sizes: Vec<u64>,
    /// A stream repeats its responses without end.
    #[prost(bool, tag = "3")]
    pub repeats: bool,
    /// The server sleeps for so long before a unary response, or after the responses of a stream.
    #[prost(uint64, tag = "4")]
    pub sleep_ms: u64,
    /// Then it returns this code, unless that is 0. It panics if the code is negative.
    #[prost(int32, tag = "5")]
    pub code: i32,
    /// The message of that status.
    #[prost(string, tag = "6")]
    pub text: String,
}

impl Message {
    /// With a payload of `len` zeros, and asking for responses of these `sizes`.
    pub fn new(len: u64, sizes: &[u64]) -> Self {
        Self { payload: vec![0; len as usize].into(), sizes: sizes.into(), ..Self::default() }
    }

    async fn conclude(&self) -> Result<(), Status> {
        if self.sleep_ms > 0 {
            tokio::time::sleep(Duration::from_millis(self.sleep_ms)).await;
        }
        assert!(self.code >= 0, "on purpose");
        match Code::from_i32(self.code) {
            Code::Ok => Ok(()),
            code => Err(Status::with_details(code, &self.text, Bytes::from_static(DETAILS))),
        }
    }

    fn responses(self, on_demand: bool) -> impl Stream<Item = Result<Self, Status>> {
        let prepare = |size: &u64| (*size, (!on_demand).then(|| Self::new(*size, &[])));
        let prepared = Vec::from_iter(self.sizes.iter().map(prepare));
        let count = if self.repeats { usize::MAX } else { prepared.len() };
        let end = stream::once(async move { self.conclude().await.err().map(Err) });
        stream::iter(prepared.into_iter().cycle().take(count))
            .map(|(size, response)| Ok(response.unwrap_or_else(|| Self::new(size, &[]))))
            .chain(end.filter_map(std::future::ready))
    }
}

/// Clones share the counts.
#[derive(Clone, Default)]
pub struct Server {
    counts: Arc<Counts>,
    /// Each handler and each stream of responses holds a clone.
    running: Arc<Running>,
    on_demand: bool,
}

#[derive(Default)]
struct Running(Arc<()>);

/// What a [`Server`] has done.
#[derive(Default)]
pub struct Counts {
    /// The handlers that have begun.
    pub begun: AtomicU64,
    /// The messages of client streams.
    pub received: AtomicU64,
    /// The uploads that it has taken for complete.
    pub stored: AtomicU64,
}

impl Server {
    /// Makes each response when it is sent. By default a stream keeps its responses, which a test of memory would count too.
    pub fn on_demand() -> Self {
        Self { on_demand: true, ..Self::default() }
    }

    /// What it has done.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// How many handlers and streams of responses are alive.
    pub fn running(&self) -> usize {
        Arc::strong_count(&self.running.0) - 1
    }

    fn begin(&self) -> Arc<()> {
        self.counts.begun.fetch_add(1, Relaxed);
        Arc::clone(&self.running.0)
    }

    fn stream(
        &self,
        asked: &MetadataMap,
        responses: impl Stream<Item = Result<Message, Status>> + Send + 'static,
    ) -> Response<Responses> {
        let running = self.begin();
        // tonic lets a stream have trailers only through a status, which may be `Ok`.
        let trailers = asked.get_bin(ECHO_TRAILING).map(|value| {
            let mut status = Status::ok("");
            status.metadata_mut().insert_bin(ECHO_TRAILING, value.clone());
            Err(status)
        });
        let responses =
            responses.chain(stream::iter(trailers)).inspect(move |_| drop(Arc::clone(&running)));
        respond(asked, responses.boxed())
    }
}

fn respond<T>(asked: &MetadataMap, message: T) -> Response<T> {
    let mut response = Response::new(message);
    for value in asked.get_all(ECHO_INITIAL) {
        response.metadata_mut().append(ECHO_INITIAL, value.clone());
    }
    response
}

/// A stream of responses.
pub type Responses = BoxStream<'static, Result<Message, Status>>;

#[tonic::async_trait]
impl Test for Server {
    type DownloadStream = Responses;
    type DuplexStream = Responses;

    async fn unary(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let (_running, asked) = (self.begin(), request.get_ref());
        asked.conclude().await?;
        Ok(respond(request.metadata(), Message::new(asked.sizes.iter().sum(), &[])))
    }

    async fn download(&self, request: Request<Message>) -> Result<Response<Responses>, Status> {
        let (asked, _, message) = request.into_parts();
        Ok(self.stream(&asked, message.responses(self.on_demand)))
    }

    async fn upload(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Message>, Status> {
        let (running, counts) = (self.begin(), Arc::clone(&self.counts));
        let ((asked, _, mut messages), mut sum) = (request.into_parts(), 0);
        let read = async move {
            let _running = running;
            while let Some(message) = messages.message().await? {
                counts.received.fetch_add(1, Relaxed);
                message.conclude().await?;
                sum += message.payload.len() as u64;
            }
            counts.stored.fetch_add(1, Relaxed);
            Ok(Response::new(Message::new(0, &[sum])))
        };
        if !asked.contains_key(DETACH) {
            return read.await;
        }
        tokio::spawn(read);
        Ok(Response::new(Message::default()))
    }

    async fn duplex(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Responses>, Status> {
        let ((asked, _, messages), counts) = (request.into_parts(), Arc::clone(&self.counts));
        let messages = messages.inspect_ok(move |_| _ = counts.received.fetch_add(1, Relaxed));
        let on_demand = self.on_demand;
        Ok(self.stream(&asked, messages.map_ok(move |one| one.responses(on_demand)).try_flatten()))
    }
}
