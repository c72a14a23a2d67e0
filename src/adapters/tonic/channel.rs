//! [`Channel`]: the transport of a generated client.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status, TimeoutExpired};
use tower_service::Service;

use super::calling::{Calling, new_token};
use super::codes::CodeCounter;
use super::parts::Parts;
use super::response::{Receiver, Responded, Sending, Stream};
use super::{Endpoint, UNLIMITED, caused_by, code_for, encode_headers, status_for};
use crate::admission::DEFAULT_TIMEOUT;
use crate::error::{CallError, ConnectError, Limit};
use crate::messaging::rpc::call::{Attempts, FailFast};
use crate::messaging::rpc::typed_stream;
use crate::payload::cbor;
use crate::payload::context::CallContext;
use crate::payload::grpc::{Part, service_of};
use crate::peer::Peer;
use crate::peer::pipeline::stats::Side;
use crate::peer::pipeline::table::RequestKind;
use crate::peer::pipeline::{Outgoing, nesting};
use crate::peer::status::Choice;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::typed::frames::encode_value;
use crate::typed::group::Group;
use crate::typed::open_stream::OpenStream;
use crate::typed::{Ending, MethodError, Watch, accepted};
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, after, until};
use crate::wire::address::Address;
use crate::wire::items::Kind;

/// Takes the place of `tonic::transport::Channel` in a generated client, as in `GreeterClient::new(channel)`.
///
/// It is cheap to make and to clone, because all channels to a node share the node's connection. It keeps its node alive only
/// if an [`Endpoint`] has started that.
///
/// An RPC has no deadline unless you set one with `Request::set_timeout`, or the channel's node or group has a
/// [context](crate::ClusterTransport::with_context) with one. No RPC is sent again after a handler may have run.
#[derive(Clone)]
pub struct Channel(Arc<Destination>);

enum Destination {
    Known(Target),
    /// It finds the target for each RPC.
    Endpoint(Endpoint),
}

enum Target {
    Node(WeakTransport, Address),
    Group(Group),
}

impl Channel {
    /// A channel to the node at `to`, which may be `node` itself. It connects with the first RPC, and again whenever it has to.
    ///
    /// While there is no connection and dials fail, RPCs fail with `Unavailable`. A connection that is only silent makes them wait, and so
    /// does a closed port for the first `dial_timeout`.
    pub fn new(node: impl Into<WeakTransport>, to: &Address) -> Self {
        Self(Arc::new(Destination::Known(Target::Node(node.into(), to.clone()))))
    }

    /// A channel that sends each RPC to one member of `group`, which it chooses as [`Group::any`] does.
    ///
    /// The RPC moves on to another member only if no handler has run: the member is unreachable, shutting down or overloaded, or lacks
    /// the service. It fails with `Unavailable` if no member is reachable.
    #[doc(alias("balance_list", "load_balancer"))]
    pub fn to_group(group: &Group) -> Self {
        Self(Arc::new(Destination::Known(Target::Group(group.clone()))))
    }

    fn of_endpoint(endpoint: Endpoint) -> Self {
        Self(Arc::new(Destination::Endpoint(endpoint)))
    }
}

impl Endpoint {
    /// Connects now. The channel connects again whenever it has to.
    ///
    /// # Errors
    /// [`ConnectError`] as soon as one attempt has failed.
    pub async fn connect(&self) -> Result<Channel, ConnectError> {
        let endpoint = self.for_channel();
        endpoint.reach().await?;
        Ok(Channel::of_endpoint(endpoint))
    }

    /// Returns a channel that connects with its first RPC.
    pub fn connect_lazy(&self) -> Channel {
        Channel::of_endpoint(self.for_channel())
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            Destination::Endpoint(endpoint) => write!(f, "Channel({})", endpoint.authority),
            Destination::Known(Target::Node(_, to)) => write!(f, "Channel({to})"),
            Destination::Known(Target::Group(group)) => write!(f, "Channel({group:?})"),
        }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(Arc::clone(&self.0).rpc(request))
    }
}

/// Stands for the declaration in a [`MethodError`], which no user sees.
const NAME: &str = "gRPC";

/// An RPC's error at one node. That of the application is a whole response.
type Failed = MethodError<Box<Responded>>;

/// What the attempts of an RPC have in common.
#[derive(Clone)]
struct Rpc {
    path: Arc<str>,
    limit: Duration,
    began: Instant,
}

impl Destination {
    async fn rpc(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        if service_of(path).is_none() {
            return Err(Status::unimplemented(format!(
                "{path:?} is not of the form /service/method"
            )));
        }
        let rpc = Rpc {
            path: path.into(),
            limit: timeout_in(&head.headers).unwrap_or(UNLIMITED),
            began: Instant::now(),
        };
        let headers = encode_headers(&head.headers)?;
        let response = match &*self {
            Self::Known(target) => target.rpc(&rpc, headers, body, None).await,
            Self::Endpoint(endpoint) => Box::pin(rpc.through(endpoint, headers, body)).await,
        };
        response.inspect_err(|status| {
            let node = match &*self {
                Self::Known(target) => target.node().upgrade(),
                Self::Endpoint(endpoint) => endpoint.running_node(),
            };
            node.inspect(|node| rpc.counter(node).count(status.code()));
        })
    }
}

impl Target {
    fn node(&self) -> &WeakTransport {
        match self {
            Self::Node(node, _) => node,
            Self::Group(group) => &group.transport,
        }
    }

    async fn rpc(
        &self,
        rpc: &Rpc,
        headers: Bytes,
        body: Body,
        endpoint: Option<&Endpoint>,
    ) -> Result<Response<Body>, Status> {
        let first = |data| {
            let authority = endpoint.map(|endpoint| endpoint.authority.as_str().into());
            Part { headers: headers.clone(), authority, data, ..Part::default() }
        };
        let mut parts = Parts::new(body).await;
        if let Some(error) = parts.take_error() {
            return Err(error);
        }
        let receiver = if parts.is_whole() {
            let data = parts.first().data;
            let call =
                |node: &_, to: &_, of_group| rpc.call(node, to, of_group, first(data.clone()));
            match self.send(rpc, None, call).await {
                Ok(responded) => Receiver::of_call(responded),
                Err(MethodError::Application(responded)) => Receiver::of_call(*responded),
                Err(error) => return Err(rpc.status(error)),
            }
        } else {
            let request = encode_value(Kind::Subscribe, &first(Bytes::new()));
            let request = request.map_err(status_for)?;
            let parts = Arc::new(Mutex::new(Some(parts)));
            let open = |node: &_, to: &_, of_group| {
                rpc.open(node, to, of_group, request.clone(), Arc::clone(&parts))
            };
            let track: fn(&mut Stream, OpenStream) = |opened, load| opened.load = Some(load);
            let opened = Box::pin(self.send(rpc, Some(track), open)).await;
            Receiver::of_stream(opened.map_err(|error| rpc.status(error))?)
        };
        let counted = cfg!(feature = "metrics").then(|| self.node().upgrade()).flatten();
        let counter = counted.map(|node| rpc.counter(&node));
        receiver.into_response(counter, endpoint.and_then(Endpoint::own_node)).await
    }

    /// Makes one `attempt`, or as many as a group needs.
    async fn send<R: Send + 'static>(
        &self,
        rpc: &Rpc,
        track: Option<fn(&mut R, OpenStream)>,
        attempt: impl Fn(
            &WeakTransport,
            &Address,
            Option<Attempts>,
        ) -> BoxFuture<'static, Result<R, Failed>>
        + Send
        + Sync,
    ) -> Result<R, Failed> {
        match self {
            Self::Node(node, to) => attempt(node, to, None).await,
            Self::Group(group) => {
                // gRPC does not wait for absent members, but a member that has the request may only be paused.
                let attempt = |node: &_, to: &_, attempts| {
                    attempt(node, to, Some(Attempts { fail_fast: FailFast::UntilSent, ..attempts }))
                };
                group
                    .any_with(intern(service_of(&rpc.path).unwrap_or(NAME)), track, attempt)
                    .within(rpc.limit)
                    .fail_fast()
                    .await
            }
        }
    }
}

impl Rpc {
    /// Makes the RPC to the server that `endpoint` leads to now.
    async fn through(
        &self,
        endpoint: &Endpoint,
        headers: Bytes,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let by = endpoint.deadline().into_iter().fold(self.began + self.limit, Instant::min);
        let reached = until(Some(by), pin!(endpoint.reach())).await;
        let unavailable = |error| {
            let text = format!("{}: {error} ({})", self.path, endpoint.authority);
            caused_by(Status::unavailable(text), error)
        };
        let expired = || status_for(CallError::Expired);
        let (node, to) = reached.ok_or_else(expired)?.map_err(unavailable)?;
        let rpc = async {
            let to = until(Some(by), pin!(endpoint.outwait_rejection(&node, to))).await;
            let target = Target::Node(node, to.ok_or_else(expired)?.map_err(unavailable)?);
            target.rpc(self, headers, body, Some(endpoint)).await
        };
        let response = until(endpoint.timeout.map(after), pin!(rpc)).await;
        response.ok_or_else(|| Status::from_error(TimeoutExpired(()).into()))?
    }

    fn counter(&self, node: &ClusterTransport) -> CodeCounter {
        let pipeline = Arc::downgrade(&node.handlers().pipeline);
        CodeCounter { pipeline, side: Side::Client, path: Arc::clone(&self.path) }
    }

    fn call(
        &self,
        node: &WeakTransport,
        to: &Address,
        of_group: Option<Attempts>,
        mut request: Part,
    ) -> BoxFuture<'static, Result<Responded, Failed>> {
        let (peer, context) = match self.begin(node, to) {
            Ok(begun) => begun,
            Err(error) => return Box::pin(std::future::ready(Err(error))),
        };
        let decode = |response: Bytes| cbor::decode_sharing(&response).map_err(CallError::Decode);
        let token = *request.rest.insert(new_token(&peer));
        let call = peer.calling(&self.path, |buf| cbor::encode_sharing(&request, buf), decode);
        let call = of_group
            .into_iter()
            .fold(call.grpc().with_context(&context), |call, attempts| call.of_group(attempts));
        let mut calling = Calling::new(call, node, token);
        let (path, deadline) = (Arc::clone(&self.path), context.deadline());
        Box::pin(async move {
            let result = tokio::select! {
                biased;
                result = calling.response() => result,
                reason = peer.core.disconnected(), if of_group.is_none() => Err(if calling.call.is_sent() {
                    CallError::ConnectionLost(reason)
                } else {
                    CallError::Unreachable { reason, sent: false }
                }),
            };
            let (result, rest) =
                result.map_err(|error| failed(error, calling.call.limit(), &peer))?;
            let responded = |first| Responded { first, rest, peer, path, deadline };
            match result {
                Ok(first) => Ok(responded(first)),
                Err(first) => Err(MethodError::Application(Box::new(responded(first)))),
            }
        })
    }

    /// Opens a stream with its first frame, and waits until the server has accepted it.
    ///
    /// A group may have to try another member, so its attempt takes the request's further `parts` only then.
    fn open(
        &self,
        node: &WeakTransport,
        to: &Address,
        of_group: Option<Attempts>,
        request: Bytes,
        parts: Arc<Mutex<Option<Parts>>>,
    ) -> BoxFuture<'static, Result<Stream, Failed>> {
        let (begun, Self { path, .. }) = (self.begin(node, to), self.clone());
        Box::pin(async move {
            let (peer, context) = begun?;
            let (deadline, mut limit) = (context.deadline(), Limit::PeerStreams);
            let open = async |context, tier| {
                let request = typed_stream::Request {
                    peer: peer.clone(),
                    name: typed_stream::stream_name(&path),
                    frame: request,
                    context,
                    tier,
                    send_by: deadline.into_iter().fold(after(DEFAULT_TIMEOUT), Instant::min),
                };
                let absent = async {
                    if of_group.is_some() {
                        peer.core.unreachable(false, Choice::AnyMember).await
                    } else {
                        peer.core.disconnected().await
                    }
                };
                let sending = async {
                    let (reader, writer) = tokio::select! {
                        biased;
                        reason = absent => return Err(CallError::Unreachable { reason, sent: false }),
                        sent = request.send() => sent?,
                    };
                    let mut sending = Sending::new(writer);
                    if of_group.is_none() {
                        sending.start(parts.lock().take());
                    }
                    Ok((reader, sending))
                };
                accepted(&peer, sending, Watch::acceptance(deadline, None)).await.map_err(
                    |ending| match ending {
                        Ending::Call(error) => error,
                        Ending::TooMany(reached) => {
                            limit = reached;
                            CallError::TooMany
                        }
                        Ending::Application(_) => CallError::Decode("an unexpected frame".into()),
                    },
                )
            };
            let (kind, tier, hooks) = (RequestKind::Grpc, nesting::enter(), nesting::hooks());
            let outgoing =
                Outgoing { kind, name: &path, declared: true, peer: &peer, context, tier, hooks };
            match outgoing.send(open, |_| Ok(())).await {
                Ok(((reader, mut sending), measured)) => {
                    sending.start(parts.lock().take());
                    Ok(Stream {
                        reader: reader.zero_copy(),
                        sending,
                        measured,
                        deadline,
                        load: None,
                    })
                }
                Err(CallError::TooMany) => Err(failed(CallError::TooMany, Some(limit), &peer)),
                Err(error) => Err(failed(error, None, &peer)),
            }
        })
    }

    fn begin(&self, node: &WeakTransport, to: &Address) -> Result<(Peer, CallContext), Failed> {
        let peer = node.peer_or_self(to);
        let peer =
            peer.map_err(|error| MethodError::new(NAME, error.into(), None, None, Some(to)))?;
        Ok((peer, node.context.clone().until(self.began + self.limit)))
    }

    fn status(&self, error: Failed) -> Status {
        let MethodError::Call { error, limit, peer, .. } = error else {
            return Status::internal("a stream has no error of the application while it opens");
        };
        let cause = match (&error, limit) {
            (CallError::NoHandler, _) => "the peer does not serve this gRPC service".into(),
            (_, Some(limit)) => limit.to_string(),
            (error, None) => error.to_string(),
        };
        let peer = peer.map(|peer| format!(" (peer {peer})")).unwrap_or_default();
        let is_late =
            matches!(error, CallError::NotConnected(_)) && self.began.elapsed() >= self.limit;
        let code = if is_late { Code::DeadlineExceeded } else { code_for(&error) };
        caused_by(Status::new(code, format!("{}: {cause}{peer}", self.path)), error)
    }
}

fn failed(error: CallError, limit: Option<Limit>, peer: &Peer) -> Failed {
    MethodError::new(NAME, error, limit, Some(peer.core.node.public()), Some(peer.address()))
}

/// The key under which a group learns how its members serve `service`. A proxy may see any number of names, so few are kept.
fn intern(service: &str) -> &'static str {
    const MAX_NAMES: usize = 256;
    static NAMES: LazyLock<Mutex<BTreeSet<&'static str>>> = LazyLock::new(Mutex::default);
    let mut names = NAMES.lock();
    if names.len() < MAX_NAMES && !names.contains(service) {
        names.insert(service.to_owned().leak());
    }
    names.get(service).copied().unwrap_or(NAME)
}

/// Reads `grpc-timeout`: up to eight digits and a unit. Like tonic, ignores any other value.
fn timeout_in(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get("grpc-timeout")?.as_bytes().split_last()?;
    let count: u32 =
        str::from_utf8(digits).ok().filter(|digits| digits.len() <= 8)?.parse().ok()?;
    let unit = match unit {
        b'H' => Duration::from_hours(1),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    Some(UNLIMITED.min(unit * count))
}
