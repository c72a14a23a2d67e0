//! A cluster transport over QUIC: membership gossip, ordered one-way messages (*tells*), RPC and byte streams.
//!
//! Each pair of nodes shares one connection with mutual TLS. Gossip and tells travel on separate long-lived QUIC streams
//! (*lanes*), and calls on short-lived streams. That prevents head-of-line blocking: a backlog of tells does not hold up
//! gossip, so a busy node is not mistaken for a dead one.
//!
//! | job | send | receive | delivery |
//! |---|---|---|---|
//! | RPC | [`Method::call`] | [`Method::serve`] | at most once, with a deadline |
//! | streaming response | [`Feed::subscribe`] | [`Feed::serve`] | in order, with backpressure |
//! | streaming request | [`Upload::open`] | [`Upload::serve`] | in order, with backpressure |
//! | bidirectional streaming | [`Duplex::open`] | [`Duplex::serve`] | in order, with backpressure |
//! | one-way message | [`Topic::tell`] | [`Topic::serve`] | in order and never twice; a loss is reported |
//! | heartbeat, membership state | [`GossipTopic::send`] | [`GossipTopic::serve`] | best effort; a full queue drops the oldest |
//! | bulk data | [`Peer::open_stream`] | [`on_stream`](ClusterTransport::on_stream) | `AsyncRead` and `AsyncWrite`, with flow control |
//!
//! A [`Group`](group::Group) sends a request to any member of a cluster, to all of them, to a quorum or to the owners of a key.
//!
//! Queues are bounded in bytes. When a lane is full, `tell` fails with [`SendError::Full`], and `tell_when_ready` applies
//! backpressure. The exception is the `tell` or `ask` of an actor or an entity, which can neither wait nor fail, so its queue has no limit.
//!
//! A *peer* is another node. An *association* is a connection that has completed the application handshake. An
//! *incarnation* identifies one run of a node.
//!
//! **Start with the [tutorial](manual::tutorial)** and the [guide](manual::guide), or at [`ClusterTransport`]. This example runs
//! two nodes in one process, with the same queues, limits and errors as over a network:
//!
//! ```
//! use std::time::Duration;
//! use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Method, Topic};
//!
//! const DOUBLE: Method<u32, u32> = Method::new("demo/double");
//! const GREET: Topic<String> = Topic::new("demo/greet");
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = InProcessNetwork::new();
//! let config = || Config::builder("demo").build();
//! let a = ClusterTransport::in_process(config()?, &network, "node-a")?;
//! let b = ClusterTransport::in_process(config()?, &network, "node-b")?;
//!
//! DOUBLE.serve(&b, |_from, n| async move { Ok(2 * n) })?;
//! GREET.serve(&b, |_from, name| async move { println!("{name} says hello") })?;
//!
//! // The two connect by themselves.
//! assert_eq!(DOUBLE.call(&a, b.address(), &21).await?, 42);
//! GREET.tell(&a, b.address(), &"Ada".into())?;
//!
//! assert!(a.shutdown(Duration::from_secs(5)).await.is_clean());
//! # Ok(())
//! # }
//! ```
//!
//! On a real network, call [`ClusterTransport::bind`] instead of `in_process`; everything else is the same. `bind` needs an
//! [`Identity`]: the node's certificate, its private key and the CAs that it trusts. A [`ClusterSecret`] issues identities
//! without any certificate files, and [`DevCa`] issues them for development.
//!
//! # Features
//!
//! Only `atomr` is on by default.
//!
//! | feature | adds |
//! |---|---|
//! | `atomr` | `atomr`: replaces the transports of atomr-cluster and atomr-remote |
//! | `metrics` | `metrics`: counters and gauges through the `metrics` facade |
//! | `opentelemetry` | the span of a call is a child of the caller's, across nodes |
//! | `qlog` | `ConfigBuilder::qlog`: a qlog file for each connection |
//! | `foca`, `chitchat` | `foca`, `chitchat`: adapters for these gossip engines |
//! | `openraft-0_10` | `openraft_0_10`: a network for Raft, in which heartbeats never wait behind a snapshot |
//! | `tonic` | `tonic`: generated gRPC clients and servers on the node's connections |
//! | `tower` | `Method::client` and `Method::serve_service`: methods as tower services |
//! | `prost` | `protobuf`: Protobuf messages in every declaration |
//! | `simulation` | `simulation`: a network for tests, with delay, loss and partitions under real QUIC |
//! | `custom-socket` | `ClusterTransport::bind_socket`: QUIC over a socket of your own; ties you to quinn's version |
//! | `cli` | the CLI, `cluster-quic` |
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    feature = "atomr",
    doc = "\nUsers of `atomr-cluster` find the drop-in for its `TcpClusterTransport` in [`atomr`]."
)]
// The layers below `cluster` have parts that only it uses. A build with the feature finds what is really dead.
#![cfg_attr(not(feature = "atomr"), allow(dead_code, unused_imports))]

mod adapters;
mod admission;
mod backend;
#[cfg(feature = "atomr")]
mod cluster;
mod config;
mod connection;
mod error;
mod identity;
mod internal;
pub mod manual;
mod messaging;
mod node_state;
mod payload;
mod peer;
#[cfg(feature = "simulation")]
pub mod simulation;
mod telemetry;
mod transport;
mod typed;
mod util;
mod wire;

#[cfg(feature = "atomr")]
pub use adapters::atomr;
#[cfg(feature = "chitchat")]
pub use adapters::chitchat;
#[cfg(feature = "foca")]
pub use adapters::foca;
#[cfg(feature = "metrics")]
pub use adapters::metrics;
#[cfg(feature = "openraft-0_10")]
pub use adapters::openraft_0_10;
#[cfg(feature = "tonic")]
pub use adapters::tonic;
pub use backend::in_process::InProcessNetwork;
pub use config::{Config, ConfigBuilder};
pub use identity::dev_certs::DevCa;
#[doc(hidden)]
pub use identity::dev_certs::DevCertOptions;
pub use identity::{ClusterSecret, Identity};
#[doc(hidden)]
pub use internal::bench_support;
#[doc(hidden)]
pub use internal::cli_support;
#[doc(hidden)]
pub use internal::fuzz_support;
pub use messaging::rpc::stream::ByteStream;
pub use payload::context::CallContext;
#[cfg(feature = "prost")]
pub use payload::protobuf;
pub use payload::shared_bytes;
pub use peer::Peer;
pub use telemetry::event::Event;
pub use transport::ClusterTransport;
pub use typed::group;
pub use typed::status;
pub use typed::{Duplex, Feed, GossipTopic, Method, MethodError, Topic, Upload};
pub use wire::address::{Address, Incarnation};
// Their pages are in the modules below.
#[doc(no_inline)]
pub use {
    certs::IdentityFiles,
    errors::{CallError, ConfigError, DevCertError, HandlerExists, SendError, StreamError},
    handles::{HandlerId, ItemReceiver, ItemSender, WeakTransport},
    options::{Runtime, Settings},
    raw::{Received, RecordingSink, RemoteTell, TellSink},
};

/// Certificate files, their renewal, and what a peer's certificate says. Start at [`Identity`] or [`DevCa`].
pub mod certs {
    pub use crate::identity::dev_certs::{DevCertificate, DevFiles};
    pub use crate::identity::files::IdentityFiles;
    pub use crate::identity::{KeyLog, Naming, PeerIdentity};
    pub use crate::transport::Credentials;
    pub use crate::transport::renewal::IdentityWatch;
}

/// Error types, and the details that they carry.
///
/// Each operation has its own error type. A variant says what was wrong, or what to do.
///
/// | operation | error | note |
/// |---|---|---|
/// | [`Config::builder`] | [`ConfigError`] | names the setting and its range |
/// | [`Identity`], [`DevCa`] | [`IdentityError`](errors::IdentityError), [`DevCertError`] | name the file and what is wrong with it |
/// | [`ClusterTransport::bind`], [`renew`](ClusterTransport::renew) | [`BindError`](errors::BindError) | the socket, the identity or the address is unusable; after a failed `renew` the node keeps its certificate |
/// | [`on_tell`](ClusterTransport::on_tell), [`on_gossip`](ClusterTransport::on_gossip), [`on_call`](ClusterTransport::on_call), [`on_stream`](ClusterTransport::on_stream) | [`HandlerExists`] | a handler is already set |
/// | addresses, [`ClusterTransport::peer`] | [`AddressError`](errors::AddressError), [`PeerError`](errors::PeerError) | |
/// | [`Peer::tell`], [`Peer::tell_when_ready`], [`Peer::send_gossip`] | [`SendError`] | hands back a tell that was not accepted |
/// | [`Method::call`], [`Feed::subscribe`], [`Upload`], [`Duplex`] | [`MethodError`] | the application's own error, or the method's name and a [`CallError`] |
/// | [`Group::all`](group::Group::all), [`quorum`](group::Group::quorum) | [`Incomplete`](group::Incomplete) | has the partial result |
/// | [`Peer::call`] | [`CallError`] | says whether the peer may have handled the call |
/// | [`Peer::open_stream`], reading and writing a [`ByteStream`] | [`StreamError`] | reading and writing return it in an [`io::Error`](std::io::Error) |
/// | [`Peer::flush`] | [`FlushError`](errors::FlushError) | tells were lost since the last flush, or handlers wait for each other |
/// | [`ClusterFrame`](raw::ClusterFrame) | [`FrameError`](errors::FrameError) | the bytes are not a valid frame |
///
/// Some things go wrong after a function has returned:
///
/// * An [`AssociationError`](errors::AssociationError) says why a connection to a peer failed or ended. You find it in [`Event::PeerDown`],
///   [`Event::DialFailed`], [`Event::IncomingRefused`] and [`PeerStats::last_error`](observability::PeerStats::last_error). Its [`kind`](errors::AssociationError::kind) is a
///   short label for the reason. If [`is_misconfiguration`](errors::AssociationError::is_misconfiguration) is true, an operator has to
///   change a certificate or a setting.
/// * [`Event::TellsLost`] counts tells that were accepted for sending and then lost.
///   [`on_dead_letter`](ClusterTransport::on_dead_letter) returns those tells to you, unless their handler ran and failed.
pub mod errors {
    pub use crate::error::{
        AssociationError, BindError, BudgetScope, CallError, ConfigError, ConnectError,
        ContextTooLarge, Cycle, FlushError, HandlerExists, Limit, PeerError, SendError,
        StreamError,
    };
    pub use crate::identity::dev_certs::DevCertError;
    pub use crate::identity::{
        CertificateFailure, CertificateProblem, IdentityError, NameMismatch, Side,
    };
    pub use crate::peer::pipeline::intercept::Failure;
    pub use crate::wire::address::AddressError;
    pub use crate::wire::frame::FrameError;
    pub use crate::wire::lane::UnknownLane;
}

/// The types that operations return and hooks receive: calls in flight, subscriptions, stream halves, seeds and weak handles.
pub mod handles {
    pub use crate::error::HandlerId;
    pub use crate::messaging::rpc::stream::{StreamReader, StreamWriter};
    pub use crate::peer::pipeline::intercept::Intercepted;
    pub use crate::peer::pipeline::table::RequestKind;
    pub use crate::transport::WeakTransport;
    pub use crate::transport::seeds::Seeds;
    #[cfg(feature = "tower")]
    pub use crate::typed::MethodClient;
    pub use crate::typed::{
        ItemReceiver, ItemSender, MethodCall, Opening, Subscription, Uploading,
    };
}

/// Statistics, lost tells, and the details of an [`Event`].
///
/// Start at [`ClusterTransport::events`] or [`ClusterTransport::peers`].
///
/// # Spans and logs
///
/// * A failed connection's span has `error.type` (`AssociationError::kind`) and `otel.status_code = "ERROR"`.
/// * If your program has no `tracing` subscriber, the lines go to its `log` logger, such as `env_logger`. They have no spans then, so
///   warnings name their peer in a field.
/// * Logs are rate-limited, and say how many lines were suppressed. Each reason for a failed dial is logged once per outage, and a refused
///   connection once an hour for each host and reason.
/// * Control characters in text from peers are escaped, also in events and errors.
///
/// At the level DEBUG, a node logs when it does one of these:
///
/// * It sheds, refuses or holds back a call or a stream, or applies or lifts the brake on a method's calls.
/// * It waits for memory, pauses a handler or a feed, or keeps less data in flight for lack of memory.
/// * It grants a smaller window than a peer has requested, or recalls its credit.
/// * It changes how many large messages may be in transit on a saturated link. Such a line names no peer, because all peers share the link.
///
/// A process writes ten lines of each kind at once, and then one a second. The field `suppressed` counts the lines of that kind that were
/// left out before this one.
///
/// The node emits no event, span or log line for a tell that is delivered normally.
pub mod observability {
    pub use crate::messaging::tell::dead_letters::DeadLetter;
    pub use crate::telemetry::event::{Carrier, CertificateOf, Interruption, LostReason};
    pub use crate::telemetry::stats::{
        CallStats, ConnectionInfo, GossipStats, LaneStats, LargePackets, LinkStats, Lost,
        PairStats, PeerState, PeerStats, ReceivedStats, ShutdownReport,
    };
    pub use crate::transport::Events;
    pub use crate::wire::lane::Lane;
}

/// Values for a [`ConfigBuilder`], and [`Settings`] from a file or the environment.
pub mod options {
    #[cfg(feature = "custom-socket")]
    pub use crate::backend::quic::CustomSocket;
    pub use crate::config::settings::Settings;
    pub use crate::config::{Congestion, OnExpiry, Runtime, Tcp};
    pub use crate::wire::lane::MAX_TELL_LANES;
}

/// The raw API, whose messages are plain bytes or `serde` values without a declaration. Prefer the typed declarations, such as [`Method`] and [`Topic`],
/// unless you bring your own encoding.
///
/// The methods of [`Peer`] send raw messages, and [`on_tell`](ClusterTransport::on_tell),
/// [`on_call`](ClusterTransport::on_call) and [`on_gossip`](ClusterTransport::on_gossip) receive them.
///
/// # Special cases for receiving tells
///
/// Tells that belong to no [`Topic`] go to the handler of the longest matching prefix, or else to the default handler.
/// Use `on_tell` unless one of these applies:
///
/// | case | use |
/// |---|---|
/// | a module handles the paths below a prefix | [`on_tell_at`](ClusterTransport::on_tell_at) |
/// | the handler blocks its thread | [`on_tell_blocking`](ClusterTransport::on_tell_blocking) |
/// | the handler never awaits, and needs the highest rate | [`on_tell_sink`](ClusterTransport::on_tell_sink) |
/// | you are porting from `atomr-cluster` | [`start`](ClusterTransport::start) |
///
/// Prefer declarations. Use the raw API of [`Peer`] (`tell`, `call`, `call_bytes` and `send_gossip`) to bring your own encoding. A node
/// can send to its own address through declarations, but not through the raw API.
///
/// ```rust
/// use cluster_quic::ClusterTransport;
/// use cluster_quic::raw::{Received, RemoteTell};
///
/// fn log(a: &ClusterTransport, b: &ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
///     b.on_tell_at("/log", |tell: Received| async move { println!("{} bytes", tell.payload().len()) })?;
///
///     // The target path, the manifest and the payload.
///     a.peer(b.address())?.tell(RemoteTell::new("/log/app", "text", "started"))?;
///     Ok(())
/// }
/// ```
///
/// Each message on a lane is a [`ClusterFrame`](raw::ClusterFrame), which has the same bytes as atomr's type of that name. Its variant `Gossip` holds a message
/// of a membership protocol, and `RemoteTell` holds a message to a named target. The node builds the frames.
///
/// A [`RemoteTell`] has four fields. `target_path` names the receiver, and tells to one path arrive in order. `manifest` names the type of
/// the `payload`, which is plain bytes. `sender_path` optionally says where replies go. A [`GossipTopic`] has a name too, so it also sends
/// a `RemoteTell`, but on the gossip lane and with gossip's best-effort delivery.
///
/// A checksum in raw gossip shows the receiver when it would misread a value, because its type differs or skips a variant. The receiver then
/// reports [`Event::FrameRefused`].
pub mod raw {
    pub use crate::messaging::rpc::call::Call;
    pub use crate::messaging::sink::{
        Gossip, GossipInbox, RecordingSink, RemoteMessageSink, TellSink, gossip_inbox,
    };
    pub use crate::messaging::tell::received::Received;
    pub use crate::peer::pipeline::intercept::Outcome;
    pub use crate::wire::address::SCHEME;
    pub use crate::wire::frame::{ClusterFrame, MAX_FRAME, RemoteTell, RemoteTellRef, Tell};
}
