//! A cluster transport over QUIC, for anything with gossip membership: an actor system, a database, and so on.
//!
//! Each pair of nodes shares **one connection**. Each kind of traffic has a stream of its own in it, called a
//! *lane*: one for gossip, and several for *tells*, which are messages to actors on the other node. So a
//! backlog of tells does not hold up gossip, and nobody takes a busy node for a dead one.
//!
//! ```text
//!        node A                   one QUIC connection, mutual TLS                  node B
//!  ┌───────────────┐                                                        ┌────────────────┐
//!  │               │  control  ── greeting, acknowledgements, goodbye ───►  │                │
//!  │ send_gossip ──┼─ gossip   ── the newest, if too much waits ────────►  ─┼─► a channel    │
//!  │ tell ─────────┼─ tell 0   ── in order per target, exactly once ────►  ─┼─► your handler │
//!  │ (hash of the  │  tell 1   ── ... ──────────────────────────────────►   │   one by one   │
//!  │  target path) │  ...                                                   │   per lane     │
//!  └───────────────┘      and the same lanes from B to A                    └────────────────┘
//! ```
//!
//! * **Gossip** is any `serde` type. If the gossip queue is full, newer gossip replaces the oldest. Gossip is
//!   never sent twice.
//! * **Tells** arrive in order per target and exactly once while both processes live, even if connections fail.
//!   The receiver acknowledges each tell when its handler has returned. If a tell cannot be delivered,
//!   [`Event::TellsLost`] reports it and the reason.
//! * **Calls** ask the other node a question and wait for the answer ([`Peer::call`]). Each has a stream of its own,
//!   so it waits neither for tells nor for other answers. A call is handled at most once.
//! * **Byte streams** carry what is too large for a message, as tokio's `AsyncRead` and `AsyncWrite`
//!   ([`Peer::open_stream`]).
//! * **Memory** is bounded in bytes. When a lane is full, [`Peer::tell`] hands the tell back
//!   ([`SendError::Full`]), and [`Peer::tell_when_ready`] waits.
//!
//! Some words on these pages: a *peer* is another node. An *association* begins when two nodes have greeted each
//! other over a connection, and ends when they have none. An *incarnation* is one start of a node: after a restart
//! it has another.
//!
//! Start at [`ClusterTransport`]. This example runs two nodes in one process, with the same queues, limits and
//! errors as over a network:
//!
//! ```
//! use std::time::Duration;
//! use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Peer, Received, RemoteTell};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = InProcessNetwork::new();
//! let config = || Config::builder("demo").build();
//! let a = ClusterTransport::in_process(config()?, &network, "node-a")?;
//! let b = ClusterTransport::in_process(config()?, &network, "node-b")?;
//!
//! // What b does with what it receives.
//! b.on_call("double", |_from: Peer, n: u32| async move { 2 * n })?;
//! b.on_tell(|tell: Received| async move { println!("{}: {:?}", tell.target_path(), tell.payload()) })?;
//! let (inbox, mut gossip) = tokio::sync::mpsc::channel::<String>(64);
//! b.on_gossip(inbox)?;
//!
//! // a sends. The two connect by themselves.
//! let peer = a.peer(b.address())?;
//! let twice: u32 = peer.call("double", &21_u32).await?;
//! assert_eq!(twice, 42);
//! peer.tell(RemoteTell::new("/user/greeter", "text", "hello"))?;
//! peer.flush().await?; // b has handled the tell
//! peer.send_gossip("node-a is up")?;
//! assert_eq!(gossip.recv().await.as_deref(), Some("node-a is up"));
//!
//! assert!(a.shutdown(Duration::from_secs(5)).await.is_clean());
//! # Ok(())
//! # }
//! ```
//!
//! Over a network a node needs an [`Identity`], which is its certificates from PEM files; [`DevCa`] makes some
//! for development. Call [`ClusterTransport::bind`] instead of `in_process`; everything else is the same.
//!
//! # Features
//!
//! None is on by default.
//!
//! | feature | adds |
//! |---|---|
//! | `atomr` | `atomr`: replaces the transports of atomr-cluster and atomr-remote |
//! | `metrics` | `metrics`: counters and gauges through the `metrics` facade |
//! | `opentelemetry` | the span of a call is a child of the caller's, over the nodes |
//! | `qlog` | `ConfigBuilder::qlog`: a qlog file for each connection |
//! | `foca`, `chitchat` | `foca`, `chitchat`: adapters for these gossip engines |
//! | `openraft` | `openraft`: Raft, with heartbeats that wait for no snapshot |
//! | `custom-socket` | `ClusterTransport::bind_socket`: QUIC over a socket of your own; ties you to quinn's version |
//! | `cli` | the command-line tool `cluster-quic` |
//!
//! # Errors
//!
//! Each operation has its own error type. A variant says what was wrong, or what to do.
//!
//! | operation | error | note |
//! |---|---|---|
//! | [`Config::builder`] | [`ConfigError`] | names the setting and its range |
//! | [`Identity`], [`DevCa`] | [`IdentityError`], [`DevCertError`] | name the file and what is wrong with it |
//! | [`ClusterTransport::bind`], [`renew`](ClusterTransport::renew) | [`BindError`] | the socket, the identity, the address; a failed `renew` changes nothing |
//! | [`on_tell`](ClusterTransport::on_tell), [`on_gossip`](ClusterTransport::on_gossip), [`on_call`](ClusterTransport::on_call), [`on_stream`](ClusterTransport::on_stream) | [`HandlerExists`] | each handler can be set once |
//! | addresses, [`ClusterTransport::peer`] | [`AddressError`], [`PeerError`] | |
//! | [`Peer::tell`], [`Peer::tell_when_ready`], [`Peer::send_gossip`] | [`SendError`] | hands back a tell that was not accepted |
//! | [`Peer::call`] | [`CallError`] | says whether the peer may have handled the call |
//! | [`Peer::open_stream`], reading and writing a [`ByteStream`] | [`StreamError`] | reading and writing return it in an [`io::Error`](std::io::Error) |
//! | [`Peer::flush`] | [`FlushError`] | some tells were lost during the call |
//! | [`ClusterFrame`] | [`FrameError`] | the bytes are not a valid frame |
//!
//! Some things go wrong after a function has returned:
//!
//! * An [`AssociationError`] says why a connection to a peer failed or ended. You find it in
//!   [`Event::PeerDown`], [`Event::DialFailed`], [`Event::IncomingRefused`] and [`PeerStats::last_error`]. Its
//!   [`kind`](AssociationError::kind) is the reason in one word. If
//!   [`is_misconfiguration`](AssociationError::is_misconfiguration) is true, somebody has to change a
//!   certificate or a setting.
//! * [`Event::TellsLost`] counts tells that were accepted and then lost.
//!   [`on_dead_letter`](ClusterTransport::on_dead_letter) gives them back, except those whose handler failed.
//!
//! # Guides
//!
//! These pages are in the package and in the repository: `docs/guide.md` (all that the library has), `docs/operations.md` (certificates, networks,
//! containers, what an error means), `docs/settings.md`, `docs/testing.md`, `docs/observability.md`, `docs/rotation.md`,
//! `docs/atomr.md`, `docs/rolling-upgrade.md`, `docs/tool.md`, `docs/wire.md`, `docs/reliability.md`,
//! `docs/isolation.md` (which congestion controller), `docs/throughput.md`, `docs/openraft.md`,
//! `docs/architecture.md`.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    feature = "atomr",
    doc = "Users of `atomr-cluster` find the drop-in for its `TcpClusterTransport` in [`atomr`]."
)]

mod address;
#[cfg(test)]
mod architecture;
#[cfg(feature = "atomr")]
pub mod atomr;
#[doc(hidden)]
pub mod bench_support;
#[cfg(feature = "chitchat")]
pub mod chitchat;
mod config;
mod error;
mod event;
#[cfg(feature = "foca")]
pub mod foca;
#[doc(hidden)]
pub mod fuzz_support;
mod identity;
mod lane;
mod link;
#[cfg(feature = "metrics")]
pub mod metrics;
mod node;
#[cfg(feature = "openraft")]
pub mod openraft;
mod peer;
mod sink;
mod stats;
mod tasks;
mod text;
mod transport;
mod wire;

pub use address::{Address, AddressError, Incarnation, SCHEME};
pub use config::{Config, ConfigBuilder, Congestion, OnExpiry, Runtime};
pub use error::{
    AssociationError, BindError, BudgetScope, CallError, ConfigError, FlushError, HandlerExists,
    PeerError, SendError, StreamError,
};
pub use event::{CertificateOf, Event, LostReason};
#[doc(hidden)]
pub use identity::dev_certs::DevCertOptions;
pub use identity::dev_certs::{DevCa, DevCertError, DevCertificate, DevFiles};
pub use identity::{
    CertificateFailure, CertificateProblem, Identity, IdentityError, KeyLog, NameMismatch, Side,
};
pub use lane::{Lane, MAX_TELL_LANES, UnknownLane};
pub use link::in_process::InProcessNetwork;
#[cfg(feature = "custom-socket")]
pub use link::quic::CustomSocket;
pub use peer::Peer;
pub use peer::byte_stream::{ByteStream, StreamReader, StreamWriter};
pub use peer::call::Call;
pub use peer::dead_letters::DeadLetter;
pub use peer::handler::{Outcome, Received, Tells};
pub use sink::{Gossip, GossipInbox, RecordingSink, RemoteMessageSink, TellSink, gossip_inbox};
pub use stats::{
    CallStats, ConnectionInfo, GossipStats, LaneStats, LinkStats, Lost, PairStats, PeerState,
    PeerStats, ReceivedStats, ShutdownReport,
};
pub use transport::renewal::{IdentityFiles, IdentityWatch};
pub use transport::{ClusterTransport, Events, WeakTransport};
pub use wire::frame::{ClusterFrame, FrameError, MAX_FRAME, RemoteTell, RemoteTellRef, Tell};

/// Compiles the README's examples.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Runs the page's examples: its profiles are valid, and need as much memory as it says.
#[cfg(doctest)]
#[doc = include_str!("../docs/settings.md")]
struct Settings;

/// Runs the page's examples: its configurations need as much memory as it says.
#[cfg(doctest)]
#[doc = include_str!("../docs/operations.md")]
struct Operations;

/// Compiles the page's example.
#[cfg(all(doctest, feature = "openraft"))]
#[doc = include_str!("../docs/openraft.md")]
struct Openraft;
