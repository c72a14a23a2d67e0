//! Serves a tonic service on a node.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream;
use http::uri::{Authority, Scheme};
use http::{Request, Response, StatusCode, Uri};
use http_body::Frame as BodyFrame;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code, Status};
use tower_service::Service;

use super::calling::First;
use super::codes::CodeCounter;
use super::parts::Parts;
use super::{
    UNLIMITED, authority_of, code_in, decode_headers, decode_item, decode_part, encode_headers,
    status_for,
};
use crate::error::{CallError, HandlerExists, Limit};
use crate::messaging::rpc::call::handler::{CallHandler, Response as CallResponse};
use crate::messaging::rpc::feed::outlet::{Handling, Out};
use crate::messaging::rpc::feed::pushed;
use crate::messaging::rpc::stream::server::{STREAM_BYTES, TONIC_BUFFER_BYTES};
use crate::messaging::rpc::typed_stream::frames::FrameReader;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::messaging::rpc::typed_stream::{Cancel, Last, TypedStreamHandler};
use crate::node_state::memory::Charge;
use crate::payload::cbor;
use crate::payload::grpc::Part;
use crate::peer::Peer;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::stats::Side;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::peer::pipeline::{PANICKED, nesting};
use crate::transport::ClusterTransport;
use crate::typed::frames::encode_value;
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, catch_panic, until};
use crate::util::yielding::Turn;
use crate::wire::bidi::Tier;
use crate::wire::call;
use crate::wire::items::{Frame, Kind};
use crate::wire::message::Message;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A service with its types erased.
type Respond = dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

struct Handler {
    respond: Box<Respond>,
    /// Of the node's address.
    authority: Option<Authority>,
}

/// Serves a generated server on `node`, such as `GreeterServer::new(greeter)`. Call it once for each service. A clone of the service
/// can serve outside clients over TCP at the same time.
///
/// The service may be wrapped in a tonic interceptor, or in a tower layer through tonic's `LayerExt::named_layer`. A handler finds its
/// caller with `request.extensions().get::<Peer>()`. To stop serving, pass [`HandlerId::Grpc`](crate::HandlerId::Grpc) to
/// [`remove_handler`](ClusterTransport::remove_handler).
///
/// `request.remote_addr()` has the caller's IP address and its listening port, and is `None` in process and for the node itself.
/// `peer_certs()` and `local_addr()` return `None`.
///
/// Each RPC passes the node's interceptors under its path, such as `/helloworld.Greeter/SayHello`. For a server stream, the interceptors
/// and the measured duration end with the first response.
///
/// # Errors
/// [`HandlerExists`]: the node already has a service of this name.
pub fn serve<S, B>(node: &ClusterTransport, service: S) -> Result<(), HandlerExists>
where
    S: Service<Request<Body>, Response = Response<B>>
        + NamedService
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    register(node, S::NAME, move || service.clone())
}

/// Passes the RPCs of all other services to `routes`, such as tonic's `Routes` inside the layers of your `Server::builder()`.
///
/// The node cannot know which services `routes` has. So a [group's channel](super::Channel::to_group) does not move on to another
/// member if one is missing here.
///
/// # Errors
/// [`HandlerExists`]: this function was called for the node before.
pub fn serve_routes<S, B>(node: &ClusterTransport, routes: S) -> Result<(), HandlerExists>
where
    S: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    // The mutex only makes it `Sync`.
    let routes = Mutex::new(routes);
    register(node, "", move || routes.lock().clone())
}

/// `service` returns the service for one RPC.
fn register<S, B>(
    node: &ClusterTransport,
    name: &str,
    service: impl Fn() -> S + Send + Sync + 'static,
) -> Result<(), HandlerExists>
where
    S: Service<Request<Body>, Response = Response<B>> + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let respond: Box<Respond> = Box::new(move |request| {
        let mut service = service();
        Box::pin(async move {
            let response = async {
                poll_fn(|cx| service.poll_ready(cx)).await.map_err(Into::into)?;
                service.call(request).await.map_err(Into::into)
            };
            match response.await {
                Ok(response) => response.map(Body::new),
                Err(error) => Status::from_error(error).into_http(),
            }
        })
    });
    let handler = Arc::new(Handler { respond, authority: authority_of(node.address()) });
    let (tables, of_streams) = (&node.handlers().grpc, Arc::clone(&handler));
    let on_call = CallHandler(Box::new(move |from, path, request| {
        let rpc = Rpc { handler: Arc::clone(&handler), from, path: path.into() };
        Box::pin(rpc.serve_call(request))
    }));
    let on_stream = TypedStreamHandler {
        cancel: Cancel::AtOnce,
        handle: Box::new(move |from, path, request, reader, writer| {
            let rpc = Rpc { handler: Arc::clone(&of_streams), from, path: path.into() };
            Box::pin(rpc.serve_stream(request, reader, writer))
        }),
    };
    node.start_loopback();
    tables.calls.insert(name, Entry::new(RequestKind::Grpc, Some(name), on_call))?;
    tables.streams.insert(name, Entry::new(RequestKind::Grpc, Some(name), on_stream))
}

struct Rpc {
    handler: Arc<Handler>,
    from: Peer,
    path: String,
}

/// The beginning of a response.
struct Begun {
    first: Part,
    rest: Parts,
    /// Whether its headers have a status other than `Ok`.
    has_failed: bool,
}

impl Rpc {
    async fn serve_call(mut self, request: Bytes) -> Result<CallResponse, CallError> {
        let Part { headers, authority, data, rest: token, .. } =
            decode_part(&request).map_err(refusal)?;
        drop(request);
        let body = RequestBody { part: Part { data, ..Part::default() }, ..RequestBody::default() };
        let Begun { mut first, rest, has_failed } =
            self.begin(&headers, authority, Body::new(body)).await?;
        let has_failed = has_failed || self.count(rest.failure);
        first.pushed = !rest.is_whole();
        let first = if has_failed { Err(first) } else { Ok(first) };
        if rest.is_whole() {
            return encode(&first).map(CallResponse::Typed);
        }
        let Some(memory) = self.from.core.memory.admit_stream(STREAM_BYTES + TONIC_BUFFER_BYTES)
        else {
            return self.refuse_stream();
        };
        let token = token
            .ok_or_else(|| CallError::Failed("the request has no token for a stream".into()))?;
        let send = Box::new(move |out| -> Handling { Box::pin(self.resume(rest, out, memory)) });
        Ok(CallResponse::Continued(encode(&first)?, Box::new(pushed::Rest { token, send })))
    }

    /// Responds as the service would, because its handler has run and no group may send the RPC again.
    fn refuse_stream(&self) -> Result<CallResponse, CallError> {
        self.count(Some(Code::ResourceExhausted));
        let status = Status::resource_exhausted(Limit::TotalMemory.to_string());
        let headers = encode_headers(status.into_http::<()>().headers()).unwrap_or_default();
        encode(&Err(Part { headers, ..Part::default() })).map(CallResponse::Typed)
    }

    /// Sends the rest of a call's response.
    async fn resume(
        self,
        mut rest: Parts,
        out: Box<Out>,
        _memory: Charge,
    ) -> Result<Result<(), Failure>, CallError> {
        let parts = stream::poll_fn(|cx| rest.poll_response(cx));
        let send = || out.serve(async { Ok::<_, ()>(parts) }, Ok, true);
        let sent = nesting::serve(Tier::OUTERMOST, catch_panic(send));
        let sent = until(self.from.context().deadline(), pin!(sent)).await;
        let sent = sent.ok_or(CallError::DeadlinePassed);
        let sent = sent.and_then(|sent| sent.ok_or_else(|| CallError::Failed(PANICKED.into())));
        let failure = sent.as_ref().err().map(Failure::from);
        if let Some(failure) = failure.or(self.count(rest.failure).then_some(Failure::APPLICATION))
            && let Some(pipeline) = self.from.core.pipeline.upgrade()
        {
            pipeline.stats.count_late(Side::Server, &self.path, failure);
        }
        sent
    }

    async fn serve_stream(
        mut self,
        request: Bytes,
        reader: FrameReader,
        writer: FrameWriter,
    ) -> Result<Last, CallError> {
        let Part { headers, authority, .. } = decode_part(&request).map_err(refusal)?;
        writer.send(Frame::encode(Kind::Accepted, &[])).await?;
        let body =
            Body::new(RequestBody { reader: Some(reader.zero_copy()), ..RequestBody::default() });
        let Begun { first, mut rest, has_failed } = self.begin(&headers, authority, body).await?;
        let (mut next, mut turn) = (Some(first), Turn::default());
        while let Some(part) = next {
            turn.run(writer.send_item(encode_value(Kind::Item, &part)?)).await?;
            next = turn.run(poll_fn(|cx| rest.poll_response(cx))).await;
        }
        let outcome =
            if has_failed || self.count(rest.failure) { Err(Failure::APPLICATION) } else { Ok(()) };
        Ok(Last(Bytes::new(), outcome))
    }

    /// Counts the code of the service's `failure`, and returns whether there is one.
    fn count(&self, failure: Option<Code>) -> bool {
        if let Some(code) = failure {
            let pipeline = self.from.core.pipeline.clone();
            CodeCounter { pipeline, side: Side::Server, path: self.path.as_str().into() }
                .count(code);
        }
        failure.is_some()
    }

    /// The request's URI, with the `authority` that the client has sent or else the node's own.
    fn uri(&self, authority: Option<Box<str>>) -> http::Result<Uri> {
        let uri = Uri::builder().path_and_query(&self.path);
        match (authority, &self.handler.authority) {
            (Some(authority), _) => uri.scheme(Scheme::HTTPS).authority(String::from(authority)),
            (None, Some(own)) => uri.scheme(Scheme::HTTPS).authority(own.clone()),
            (None, None) => uri,
        }
        .build()
    }

    /// Calls the service, and takes what is ready of its response.
    async fn begin(
        &mut self,
        headers: &Bytes,
        authority: Option<Box<str>>,
        body: Body,
    ) -> Result<Begun, CallError> {
        // The handler may pass the context on to requests that have a default deadline.
        if self.from.context().remaining().is_some_and(|left| left > UNLIMITED / 2) {
            self.from.context_mut().clear_deadline();
        }
        let malformed = |error: http::Error| CallError::QuestionRefused(error.to_string());
        let info =
            TcpConnectInfo { local_addr: None, remote_addr: self.from.core.status().last_found };
        let request =
            Request::post(self.uri(authority).map_err(malformed)?).version(http::Version::HTTP_2);
        let request = request.extension(self.from.clone()).extension(info).body(body);
        let mut request = request.map_err(malformed)?;
        *request.headers_mut() = decode_headers(headers).map_err(refusal)?;

        let mut response = (self.handler.respond)(request).await;
        let headers = encode_headers(response.headers()).or_else(|too_large| {
            response = too_large.into_http();
            encode_headers(response.headers())
        });
        let status = Some(response.status()).filter(|status| *status != StatusCode::OK);
        let code = code_in(response.headers()).unwrap_or(Code::Ok);
        // A layer may have refused the request before the service could say that it has no such method.
        let is_unknown =
            matches!(code, Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied);
        if cfg!(feature = "metrics") && !is_unknown && status.is_none() {
            self.from
                .core
                .pipeline
                .upgrade()
                .inspect(|pipeline| pipeline.stats.confirm(&self.path));
        }
        let mut rest = Parts::new(response.into_body()).await;
        let (headers, has_failed) = (
            headers.unwrap_or_default(),
            self.count(Some(code).filter(|code| *code != Code::Ok)) || status.is_some(),
        );
        let first = Part { status: status.map(Into::into), headers, ..rest.first() };
        if !rest.is_whole() {
            rest.charge(&self.from.core.memory.unsent_items);
        }
        Ok(Begun { first, rest, has_failed })
    }
}

fn encode(first: &First) -> Result<Message, CallError> {
    let encoded = call::response(|buf| cbor::encode_sharing(first, buf));
    encoded.map_err(|error| CallError::Failed(error.to_string()))
}

/// The caller's name for an error in decoding its request.
fn refusal(error: CallError) -> CallError {
    match error {
        CallError::Decode(text) => CallError::QuestionRefused(text),
        error => error,
    }
}

#[derive(Default)]
struct RequestBody {
    /// `None` once it has ended, and for a request that came as a call.
    reader: Option<FrameReader>,
    /// What is left of the latest part.
    part: Part,
    turn: Turn,
}

impl RequestBody {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, CallError>> {
        loop {
            if let Some(data) = self.part.take_data() {
                return Poll::Ready(Ok(Some(data)));
            }
            let Some(reader) = &mut self.reader else { return Poll::Ready(Ok(None)) };
            match ready!(self.turn.poll(cx, |cx| reader.poll(cx)))? {
                Some(frame) if frame.kind == Kind::Item => self.part = decode_item(frame)?,
                Some(_) => return Poll::Ready(Err(CallError::Cancelled)),
                None => self.reader = None,
            }
        }
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<BodyFrame<Bytes>, Status>>> {
        let data = ready!(self.poll_data(cx)).map_err(|error| {
            self.reader = None;
            match error {
                // tonic shows the code `Cancelled` as the end of the messages, so a handler would store half an upload.
                CallError::Cancelled => Status::aborted("the RPC has ended before its request"),
                error => status_for(error),
            }
        })?;
        Poll::Ready(data.map(|data| Ok(BodyFrame::data(data))))
    }
}
