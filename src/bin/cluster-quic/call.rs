//! The commands `list`, `call`, `tell` and `subscribe`: use a node's declarations with JSON. Payloads describe themselves, so they need no
//! schema.
//!
//! If the handler of a topic fails, `tell` exits with 1. `--timeout` applies separately to asking for the node's names, to connecting and
//! to the request. A command also ends as soon as a dial fails, which takes 5 s if nobody answers. An accepted subscription has no deadline,
//! but fails once the node has been silent for 10 s. In the output, floats that are not finite are the strings `"NaN"`, `"Infinity"` and
//! `"-Infinity"`.

mod json;
mod payload;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Read, Write};
use std::time::Duration;

use clap::Args;
use cluster_quic::cli_support::{LIST, Served, escape, escape_truncated};
use cluster_quic::errors::AssociationError::{GreetingTimeout, NoAnswer, PortClosed};
use cluster_quic::errors::Side;
use cluster_quic::{
    Address, CallContext, CallError, ClusterTransport, Feed, Method, MethodError, Topic,
    WeakTransport,
};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::identity::{IdentityArgs, duration};
use crate::stop::Stop;
use crate::target::Target;
use crate::visitor::{self, CarrierArgs};
use json::Json;
pub(crate) use json::escape as escape_json;
use payload::Payload;

/// The exit codes beyond those of every command.
const APPLICATION_ERROR: u8 = 3;
pub(crate) const NOT_HANDLED: u8 = 4;

/// How long saying goodbye may take.
const LEAVE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Request {
    #[command(flatten)]
    visit: Visit,

    /// The name of the method, topic or feed
    #[arg(id = "declaration", value_name = "NAME")]
    name: String,

    /// The request or message; - reads it from standard input
    #[arg(value_name = "JSON", default_value = "null", allow_negative_numbers = true)]
    payload: String,

    /// Send decimal numbers as 32-bit floats: all, or those within these fields
    #[arg(long, value_name = "FIELD", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    f32: Option<Vec<String>>,
}

/// The node to ask, and how.
#[derive(Debug, Args)]
pub(crate) struct Visit {
    /// The node: HOST:PORT, or akka.quic://SYSTEM@HOST:PORT as it advertises itself
    #[arg(value_name = "ADDRESS")]
    target: Target,

    /// A value for the call context; may be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE")]
    context: Vec<String>,

    /// The deadline; for a feed, until the subscription is accepted
    #[arg(long, short = 't', value_name = "TIME", default_value = "10s", value_parser = duration)]
    timeout: Duration,

    /// The cluster name [default: the system name]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,

    #[command(flatten)]
    carrier: CarrierArgs,

    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Subscribe {
    #[command(flatten)]
    request: Request,

    /// Exit after this many items
    #[arg(long, short = 'n', value_name = "N")]
    count: Option<u64>,
}

#[derive(Debug, Args)]
#[command(after_help = LIST_HELP)]
pub(crate) struct List {
    #[command(flatten)]
    visit: Visit,

    /// Print one JSON array
    #[arg(long)]
    json: bool,
}

const LIST_HELP: &str = "\
Each line has a handler's kind and its name. The node's interceptor sees the request as a call of \
cluster-quic/list.

Examples:
  cluster-quic list 127.0.0.1:4401
  cluster-quic list 127.0.0.1:4401 -H token=secret --json

Exit codes: 0 listed, 1 failed, 2 usage, 4 not connected or refused.";

const AFTER_HELP: &str = "\
A response, and each item of a feed, is one line of JSON on standard output. So is the handler's own \
error, on standard error. Other errors begin with their kind, such as no_handler.

Examples:
  cluster-quic call 127.0.0.1:4401 demo/double 21
  cluster-quic tell 127.0.0.1:4401 demo/greet '\"Ada\"' -H request=17
  cluster-quic subscribe 127.0.0.1:4401 cache/watch '\"price\"' -n 3

Exit codes: 0 done, 1 failed and may have been handled, 2 usage, 3 the handler has returned an \
error, 4 not handled and safe to retry.";

/// What the commands have in common.
struct Prepared {
    node: WeakTransport,
    to: Address,
    name: &'static str,
    payload: Payload,
    timeout: Duration,
}

/// clap takes a negative number with a signed exponent, such as `-1e-7`, for flags. A space in front prevents that, and JSON ignores it.
pub(crate) fn protect_number(arg: OsString) -> OsString {
    let has_signed_exponent =
        |text: &str| text.contains(['-', '+']) && text.starts_with(|c: char| c.is_ascii_digit());
    match arg.to_str().and_then(|text| text.strip_prefix('-')) {
        Some(rest) if has_signed_exponent(rest) && rest.parse::<f64>().is_ok() => {
            format!(" -{rest}").into()
        }
        _ => arg,
    }
}

pub(crate) fn list(List { visit, json }: List) -> Result<(), Failure> {
    visit.run(async |node, to, timeout| {
        let call = Method::<(), Vec<Served>, Json>::new(LIST).call(node, &to, &()).within(timeout);
        let served = call.await.map_err(failed)?;
        let mut out = io::stdout().lock();
        if json {
            let text = serde_json::to_string(&served).map_err(Failure::wrong)?;
            return Ok(writeln!(out, "{}", escape_json(&text))?);
        }
        for Served { kind, name } in &served {
            let name = match name.as_deref() {
                Some("") if kind == "grpc" => "(all other services)",
                name => name.unwrap_or("(all other paths)"),
            };
            writeln!(out, "{:12}  {}", escape(kind), escape(name))?;
        }
        Ok(())
    })
}

pub(crate) fn call(request: Request) -> Result<(), Failure> {
    request.run(async |Prepared { node, to, name, payload, timeout }| {
        if is_grpc(&node, &to, name, timeout).await {
            let text = "unsupported: this is a gRPC method. Run `cluster-quic proxy`, and call it with grpcurl";
            return Err(Failure::Code(NOT_HANDLED, text.into()));
        }
        let call = Method::<_, Json, Json>::new(name).call(node, &to, &payload);
        Ok(print(&call.within(timeout).await.map_err(failed)?)?)
    })
}

/// Whether a gRPC service would get a call of `name`. A method's name may have the form of a gRPC path too.
async fn is_grpc(node: &WeakTransport, to: &Address, name: &str, timeout: Duration) -> bool {
    let Some((service, _)) = name.strip_prefix('/').and_then(|path| path.split_once('/')) else {
        return false;
    };
    let served = Method::<(), Vec<Served>, Json>::new(LIST)
        .call(node, to, &())
        .within(timeout)
        .await
        .unwrap_or_default();
    let serves =
        |kind, name| served.iter().any(|one| one.kind == kind && one.name.as_deref() == Some(name));
    !serves("call", name) && (serves("grpc", service) || serves("grpc", ""))
}

pub(crate) fn tell(request: Request) -> Result<(), Failure> {
    request.run(async |Prepared { node, to, name, payload, timeout: limit }| {
        let own = node.upgrade().ok_or_else(|| unsuccessful(&CallError::ShuttingDown))?;
        let (returned, mut letters) = tokio::sync::mpsc::unbounded_channel();
        own.on_dead_letter(move |letter| {
            _ = returned.send((letter.is_unhandled(), letter.cause.cloned()))
        })
        .map_err(Failure::wrong)?;
        Topic::new(name)
            .tell(node, &to, &payload)
            .map_err(|error| Failure::Code(NOT_HANDLED, format!("not_sent: {error}")))?;
        let flushed = timeout(limit, own.flush(&to)).await;
        let Ok(flushed) = flushed else { return Err(unsuccessful(&CallError::DeadlinePassed)) };
        let Err(error) = flushed else { return Ok(()) };
        // The shutdown waits for the hook.
        own.shutdown(LEAVE).await;
        Err(match letters.try_recv() {
            Ok((true, cause)) => {
                let text = match cause {
                    Some(CallError::NoHandler) => {
                        "no_handler: the node does not serve this topic".into()
                    }
                    Some(cause) => describe(&cause),
                    None => format!("{error}; see the node's log"),
                };
                Failure::Code(NOT_HANDLED, format!("unhandled: {text}"))
            }
            _ => Failure::wrong(format!("failed: {error}; see the node's log")),
        })
    })
}

pub(crate) fn subscribe(Subscribe { request, count }: Subscribe) -> Result<(), Failure> {
    request.run(async |Prepared { node, to, name, payload, timeout: limit }| {
        let mut stop = Stop::new();
        let subscription = async {
            // `within` would end the whole feed.
            let opening = Feed::<_, Json, Json>::new(name).subscribe(node, &to, &payload);
            let opened = timeout(limit, opening).await;
            let mut items =
                opened.map_err(|_| unsuccessful(&CallError::DeadlinePassed))?.map_err(failed)?;
            for _ in 0..count.unwrap_or(u64::MAX) {
                let Some(item) = items.recv().await.transpose().map_err(failed)? else { break };
                // The output's reader may stall, and a signal must end the command all the same.
                spawn_blocking(move || print(&item)).await.map_err(Failure::wrong)??;
            }
            Ok(())
        };
        tokio::select! {
            ended = subscription => ended,
            _ = stop.wait() => Ok(()),
        }
    })
}

impl Request {
    fn run(self, send: impl AsyncFnOnce(Prepared) -> Result<(), Failure>) -> Result<(), Failure> {
        let (payload, name) = (self.payload()?, self.name.leak());
        self.visit.run(async |node, to, timeout| {
            send(Prepared { node, to, name, payload, timeout }).await
        })
    }

    fn payload(&self) -> Result<Payload, Failure> {
        let mut bytes = Vec::new();
        match &*self.payload {
            "-" => _ = io::stdin().read_to_end(&mut bytes).map_err(Failure::usage)?,
            text => bytes.extend(text.bytes()),
        }
        let mut payload = Payload::parse(&bytes).map_err(Failure::usage)?;
        if let Some(fields) = &self.f32 {
            payload.narrow(fields).map_err(Failure::usage)?;
        }
        Ok(payload)
    }
}

impl Visit {
    /// Connects, and gives `send` the temporary node, the visited one and the timeout.
    pub(crate) fn run(
        mut self,
        send: impl AsyncFnOnce(WeakTransport, Address, Duration) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let context = self.context()?;
        crate::block_on(async {
            let (identity, settings) = (self.identity.load_or_issue()?, self.identity.settings()?);
            let (target, cluster, limit) = (&mut self.target, &mut self.cluster, self.timeout);
            let own = (&identity, &settings);
            let unanswered =
                visitor::locate(target, cluster, &mut self.carrier, own, limit).await?;
            if let Some(error @ (NoAnswer(_) | GreetingTimeout(_) | PortClosed)) = &unanswered {
                return Err(not_connected(error));
            }
            let to = target.address().clone();
            let addresses = self.carrier.resolve(&to, limit).await;
            let addresses = addresses
                .map_err(|text| Failure::Code(NOT_HANDLED, format!("not_connected: {text}")))?;
            let config = self.carrier.visitor(&identity, &settings, &addresses, "call");
            let config = config.cluster(cluster.as_deref().unwrap_or(to.system()));
            let node = ClusterTransport::bind(config.build().map_err(Failure::usage)?, &identity);
            let node = node.map_err(Failure::wrong)?;
            let result = match connect(&node, &to, limit).await {
                Ok(()) => send(node.with_context(&context), to, limit).await,
                // The names were guessed, so this error may only be about them.
                Err(text) => Err(not_connected(unanswered.map_or(text, |error| error.to_string()))),
            };
            node.shutdown(LEAVE).await;
            result
        })
    }

    /// No error quotes a value, which may be a token.
    pub(crate) fn context(&self) -> Result<CallContext, Failure> {
        self.context.iter().try_fold(CallContext::new(), |context, pair| {
            let (name, value) =
                pair.split_once('=').ok_or(Failure::usage("--context needs NAME=VALUE"))?;
            context.with(name, value).map_err(Failure::usage)
        })
    }
}

/// Ends at the first dial that fails, because a script wants to know.
async fn connect(node: &ClusterTransport, to: &Address, limit: Duration) -> Result<(), String> {
    let (mut events, peer) = (node.events(), node.peer(to).map_err(|error| error.to_string())?);
    let connected = async {
        tokio::select! {
            connected = peer.connect() => connected.map_err(|error| error.to_string()),
            error = visitor::failed(&mut events) => Err(error.to_string()),
        }
    };
    let connected = timeout(limit, connected).await;
    connected.unwrap_or_else(|_| Err(format!("no connection within {limit:?}")))
}

fn not_connected(reason: impl Display) -> Failure {
    Failure::Code(
        NOT_HANDLED,
        format!("not_connected: {reason}. Run `cluster-quic ping` for details"),
    )
}

fn print(value: &Json) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{value}")?;
    out.flush()
}

fn failed(error: MethodError<Json>) -> Failure {
    match error {
        MethodError::Application(error) => {
            let _ = writeln!(io::stderr(), "{error}");
            Failure::Code(APPLICATION_ERROR, String::new())
        }
        MethodError::Call {
            error: CallError::ShuttingDown,
            shutting_down: Some(Side::Peer),
            ..
        } => Failure::Code(NOT_HANDLED, "shutting_down: the peer is shutting down".into()),
        MethodError::Call { error, .. } => unsuccessful(&error),
        error => Failure::wrong(error),
    }
}

fn unsuccessful(error: &CallError) -> Failure {
    Failure::Code(if error.is_unhandled() { NOT_HANDLED } else { 1 }, describe(error))
}

/// The error's kind, and then its text.
fn describe(error: &CallError) -> String {
    let (prefix, text) =
        (format!("{}: ", error.kind()), escape_truncated(&error.to_string(), 1200));
    let is_rounded =
        matches!(error, CallError::QuestionRefused(cause) if cause.contains("would be rounded"));
    let hint = if is_rounded { ". If it is for an f32, add --f32 or --f32=FIELD" } else { "" };
    format!("{prefix}{}{hint}", text.strip_prefix(&prefix).unwrap_or(&text))
}
