//! [`Call`]: an RPC to a peer.

mod attempt;
pub(crate) mod batch;
mod client;
mod exchange;
pub(crate) mod handler;
mod join;
mod large;
pub(crate) mod response;
pub(crate) mod server;
pub(crate) mod trace;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::Either;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use self::client::Options;
use self::exchange::{CallResult, Exchange, Progress};
use crate::admission::DEFAULT_TIMEOUT;
use crate::admission::calls::CallsOfName;
use crate::error::{CallError, Limit};
use crate::payload::cbor::Oversize;
use crate::payload::context::CallContext;
use crate::payload::raw;
use crate::peer::Peer;
use crate::peer::batches::{Reply, Ticket};
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::stats::Measured;
use crate::peer::pipeline::table::RequestKind;
use crate::peer::pipeline::{Outgoing, nesting};
use crate::peer::status::Choice;
use crate::util::yielding;
use crate::wire::bidi::Tier;
use crate::wire::message::{Appended, Message};
use crate::wire::typed::is_error;
use crate::wire::{MAX_FRAME, call};

/// The future of one raw call, returned by [`Peer::call`]. Its typed counterpart is [`MethodCall`](crate::handles::MethodCall).
///
/// The call starts when the future is first polled, for example by `.await`, `tokio::spawn` or `join_all`. From then on it runs
/// until it completes or its deadline passes, even if you stop polling it, so it holds up no other call. The future keeps the
/// response until you poll it again. Dropping the future cancels the call.
#[must_use = "await it to make the call"]
pub struct Call<A> {
    peer: Peer,
    request: Result<Message, CallError>,
    options: Options,
    /// What the outgoing interceptor sees.
    kind: RequestKind,
    context: CallContext,
    of_name: Arc<CallsOfName>,
    /// These two as seen from the task that made the call.
    tier: Tier,
    hooks: u8,
    decode: fn(Bytes) -> Result<A, CallError>,
    /// Set when the call begins.
    running: Option<Running>,
}

/// For how long an unreachable peer fails a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailFast {
    Never,
    /// While another node could still take the request.
    UntilSent,
    Always,
}

/// What the attempts of a call to a group have in common.
#[derive(Clone, Copy)]
pub(crate) struct Attempts {
    pub(crate) deadline: Instant,
    pub(crate) fail_fast: FailFast,
    /// It applies until the request is sent.
    pub(crate) choice: Choice,
    /// These two as seen from the task that made the call.
    pub(crate) tier: Tier,
    pub(crate) hooks: u8,
}

enum Running {
    Exchange(Exchange),
    /// It has taken the [shortcut](join) into a batch. The limit is set if it fails with `TooMany`.
    Joined(Ticket, Measured, Option<Limit>),
}

impl<A> fmt::Debug for Call<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Call({})", self.peer.address())
    }
}

impl<A> Call<A> {
    /// Sets the call's deadline to `limit` after its first poll, in place of the default of 10 s. The deadline includes all
    /// waiting. If the call's [context](Self::with_context) has an earlier deadline, that one applies.
    pub fn within(mut self, limit: Duration) -> Self {
        self.options.within = Some(limit);
        self
    }

    /// Sends the values of `context` with the call. If `context` has a deadline, it replaces the default of 10 s.
    pub fn with_context(mut self, context: &CallContext) -> Self {
        self.context.clone_from(context);
        self
    }

    /// Makes the call fail with [`CallError::Unreachable`] as soon as the peer is not [reachable](Peer::is_reachable). By
    /// default a call waits for the peer until its deadline. Use this when another node can take the request.
    ///
    /// If there is no connection yet, the call waits 1 s for the handshake, or 3 s if [`tcp`](crate::ConfigBuilder::tcp) is
    /// enabled. After each such failure the node keeps dialling the peer for [`retention`](crate::ConfigBuilder::retention), so
    /// later calls succeed once the peer is back.
    ///
    /// A closed port counts only after as long as a silence does: 1 s without a connection, and 0.5 s with one.
    pub fn fail_fast(mut self) -> Self {
        self.options.fail_fast = FailFast::Always;
        self
    }

    pub(crate) fn of_group(
        mut self,
        Attempts { deadline, fail_fast, choice, tier, hooks }: Attempts,
    ) -> Self {
        self.context = std::mem::take(&mut self.context).until(deadline);
        (self.options.fail_fast, self.options.choice) = (fail_fast, choice);
        (self.tier, self.hooks) = (tier, hooks);
        self
    }

    pub(crate) fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Says that the payload is a typed one.
    pub(crate) fn typed(mut self) -> Self {
        self.options.typed = true;
        self
    }

    #[cfg(feature = "tonic")]
    pub(crate) fn grpc(mut self) -> Self {
        self.options.is_grpc = true;
        Self { kind: RequestKind::Grpc, ..self.typed() }
    }

    /// Whether the request may have reached the peer.
    #[cfg(feature = "tonic")]
    pub(crate) fn is_sent(&self) -> bool {
        self.running.as_ref().is_some_and(|running| match running {
            Running::Exchange(exchange) => exchange.is_sent(),
            Running::Joined(..) => true,
        })
    }

    /// The limit that the call has reached, if it has failed with `TooMany`.
    pub(crate) fn limit(&self) -> Option<Limit> {
        match self.running.as_ref()? {
            Running::Exchange(exchange) => exchange.limit(),
            Running::Joined(.., limit) => *limit,
        }
    }

    /// Does not wait for the application's calls, on either node.
    #[cfg(feature = "openraft-0_10")]
    pub(crate) fn reserved(mut self) -> Self {
        self.tier = Tier::Reserved;
        self
    }

    fn begin(&mut self) -> Running {
        let (options, hooks) = (self.options, self.hooks);
        let tier = match (self.tier, nesting::enter()) {
            (Tier::Reserved, _) | (_, Some(Tier::OUTERMOST)) => Some(self.tier),
            (_, nested) => nested,
        };
        // Nothing reads what is left behind.
        let mut request = std::mem::replace(&mut self.request, Err(CallError::Expired));
        let context = match (std::mem::take(&mut self.context), options.within) {
            (context, None) if context.deadline().is_some() => context,
            (context, within) => context.within(within.unwrap_or(DEFAULT_TIMEOUT)),
        };
        let (kind, declared, peer, of_name) = (self.kind, options.typed, &self.peer, &self.of_name);
        let outgoing = Outgoing { kind, name: &of_name.name, declared, peer, context, tier, hooks };
        if let Some((tier, pipeline)) = outgoing.unhindered() {
            let (mut measured, context) = (outgoing.measure(&pipeline), outgoing.context);
            let mut request = request.and_then(|request| client::complete(request, &context));
            if let Ok(request) = &mut request
                && let Some(ticket) =
                    join::try_join(&peer.core, request, &context, of_name, tier, options)
            {
                return Running::Joined(ticket, measured, None);
            }
            let (peer, of_name) = (Arc::clone(&peer.core), Arc::clone(of_name));
            return self.exchange(|progress| async move {
                let result = async {
                    client::run(&peer, request?, context, &of_name, tier, options, progress).await
                }
                .await;
                measured.end_if_failed(&result, outcome(declared));
                Ok((result?, measured))
            });
        }
        let (context, peer, of_name) = (outgoing.context, peer.clone(), Arc::clone(of_name));
        self.exchange(|progress| async move {
            let (peer, of_name, progress) = (&peer, &of_name, &progress);
            // `run` captures only references and returns a small future, because each step around it holds a copy of both.
            let run = |context, tier| {
                let request = std::mem::replace(&mut request, Err(CallError::Expired));
                let mut request = request.and_then(|request| client::complete(request, &context));
                if let Ok(request) = &mut request
                    && let Some(ticket) =
                        join::try_join(&peer.core, request, &context, of_name, tier, options)
                {
                    progress.on_sent();
                    let on_limit = |limit| progress.on_limit(limit);
                    return Either::Left(
                        ticket.map(move |reply| conclude(reply, peer, of_name, on_limit)),
                    );
                }
                Either::Right(Box::pin(async move {
                    client::run(
                        &peer.core,
                        request?,
                        context,
                        of_name,
                        tier,
                        options,
                        progress.clone(),
                    )
                    .await
                }))
            };
            Outgoing { kind, name: &of_name.name, declared, peer, context, tier, hooks }
                .send(run, outcome(declared))
                .await
        })
    }

    fn exchange<F: Future<Output = CallResult> + Send + 'static>(
        &self,
        call: impl FnOnce(Progress) -> F,
    ) -> Running {
        Running::Exchange(Exchange::new(self.peer.core.watchdog(), |progress| {
            Box::pin(call(progress))
        }))
    }
}

/// The payload of a batch's `reply`. If the call was shed, passes the limit to `on_limit`.
fn conclude(
    reply: Reply,
    peer: &Peer,
    of_name: &CallsOfName,
    on_limit: impl FnOnce(Limit),
) -> Result<Bytes, CallError> {
    attempt::conclude(reply?, of_name).map_err(|(error, limit)| {
        if error == CallError::TooMany {
            client::log_shed_by_peer(&peer.core, of_name, limit);
            on_limit(limit);
        }
        error
    })
}

impl<A> Future for Call<A> {
    type Output = Result<A, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // A loop of calls that fail at once must let other tasks run.
        ready!(yielding::poll_budget(cx));
        yielding::use_budget(1);
        let this = &mut *self;
        let running = match &mut this.running {
            Some(running) => running,
            None => {
                let running = this.begin();
                this.running.insert(running)
            }
        };
        let (peer, of_name, decode) = (&this.peer, &this.of_name, this.decode);
        let result = match running {
            Running::Exchange(exchange) => ready!(exchange.poll(cx)),
            Running::Joined(ticket, measured, limit) => {
                let reply = ready!(Pin::new(ticket).poll(cx));
                let result = conclude(reply, peer, of_name, |reached| *limit = Some(reached));
                measured.end_if_failed(&result, outcome(this.options.typed));
                result.map(|response| (response, std::mem::take(measured)))
            }
        };
        // The released variant has no field for the name.
        if matches!(result, Err(CallError::NoHandler))
            && !of_name.reported.swap(true, Ordering::Relaxed)
            && peer.core.node.may_log(Instant::now().into_std())
        {
            tracing::warn!(peer = %peer.address(), name = ?of_name.name, "the peer has no handler for this call");
        }
        let (response, mut measured) =
            result.inspect_err(|error| peer.core.note_failed_request(error))?;
        let decoded = decode(response);
        measured.end(decoded.as_ref().map(drop).map_err(Failure::from));
        Poll::Ready(decoded)
    }
}

/// Tells the application's errors from its other responses.
fn outcome(typed: bool) -> fn(&Bytes) -> Result<(), Failure> {
    match typed {
        true => |response| if is_error(response) { Err(Failure::APPLICATION) } else { Ok(()) },
        false => |_| Ok(()),
    }
}

impl Peer {
    /// Makes a raw call: sends `request` to the handler that the peer has set for `name` with
    /// [`on_call`](crate::ClusterTransport::on_call), and waits for the response. Prefer a [`Method`](crate::Method), which
    /// checks the types and lets them change.
    ///
    /// The deadline is 10 s, unless you set another with [`within`](Call::within). The
    /// handler runs at most once. Queueing, load shedding and cancellation work as described at
    /// [`Method::call`](crate::Method::call).
    ///
    /// Both values are [encoded as those of a declaration](crate::manual::guide#payloads). The request is encoded at once, and the
    /// [`Call`] holds that copy until it is sent.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(peer: cluster_quic::Peer) -> Result<(), cluster_quic::CallError> {
    /// let value: Option<String> = peer.call("kv/get", "some key").await?;
    /// let soon: Option<String> = peer.call("kv/get", "key").within(Duration::from_secs(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Dropping a call cancels its handler on the other node. So if you call several nodes and need only the first response,
    /// detach the other calls to let them finish:
    ///
    /// ```no_run
    /// # async fn put(replicas: &[cluster_quic::Peer], value: &str) -> Result<(), &'static str> {
    /// let mut puts = tokio::task::JoinSet::new();
    /// for peer in replicas {
    ///     puts.spawn(peer.call::<()>("kv/put", value));
    /// }
    /// while let Some(put) = puts.join_next().await {
    ///     if let Ok(Ok(())) = put {
    ///         puts.detach_all();
    ///         return Ok(());
    ///     }
    /// }
    /// Err("no replica has answered")
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CallError`] says what happened, and whether the peer may have handled the call.
    pub fn call<A: DeserializeOwned>(
        &self,
        name: &str,
        request: &(impl Serialize + ?Sized),
    ) -> Call<A> {
        self.call_or(Oversize::Compress, name, request)
    }

    pub(crate) fn call_or<A: DeserializeOwned>(
        &self,
        oversize: Oversize,
        name: &str,
        request: &(impl Serialize + ?Sized),
    ) -> Call<A> {
        let decode = |response: Bytes| raw::decode(&response).map_err(CallError::Decode);
        self.calling(name, |buf| raw::encode_or(oversize, request, buf).map(|()| None), decode)
    }

    /// Like [`call`](Self::call), but the request and the response are bytes. The peer sets its handler with
    /// [`on_call_bytes`](crate::ClusterTransport::on_call_bytes). Prefer a [`Method`](crate::Method), unless you bring your own
    /// encoding.
    ///
    /// This method copies the request. [`call_shared`](Self::call_shared) avoids that copy for large requests.
    ///
    /// # Errors
    /// The errors of [`call`](Self::call).
    pub fn call_bytes(&self, name: &str, request: impl AsRef<[u8]>) -> Call<Bytes> {
        self.calling(name, |buf| call::put_copied(request.as_ref(), buf), Ok)
    }

    /// Like [`call_bytes`](Self::call_bytes), but sends a request of more than 64 KiB without copying it. The node keeps a
    /// reference to the request until the peer has received it.
    ///
    /// A [`Method`](crate::Method) avoids the copy with [`shared_bytes`](crate::shared_bytes).
    ///
    /// # Errors
    /// The errors of [`call`](Self::call).
    #[doc(alias = "zero_copy")]
    pub fn call_shared(&self, name: &str, request: Bytes) -> Call<Bytes> {
        self.calling(name, |buf| Ok(call::put_shared(request, buf)), Ok)
    }

    pub(crate) fn calling<A>(
        &self,
        name: &str,
        payload: impl FnOnce(&mut BytesMut) -> Appended,
        decode: fn(Bytes) -> Result<A, CallError>,
    ) -> Call<A> {
        let request =
            call::request(name, &trace::current(), payload).map_err(CallError::unsendable);
        Call {
            peer: self.clone(),
            request,
            options: Options {
                within: None,
                fail_fast: FailFast::Never,
                choice: Choice::OnlyThisPeer,
                typed: false,
                is_grpc: false,
            },
            kind: RequestKind::Call,
            context: CallContext::new(),
            of_name: self.core.limits().outgoing.calls_of(if name.len() > MAX_FRAME {
                ""
            } else {
                name
            }),
            // A handler may spawn a call and return. Such a chain holds no permits, and may be of any length.
            tier: nesting::enter().unwrap_or(Tier::OUTERMOST),
            hooks: nesting::hooks(),
            decode,
            running: None,
        }
    }
}
