//! Moves a cluster from `TcpClusterTransport` to QUIC, node by node, while it runs.
//!
//! [`BothTransports`] is a node that speaks both: QUIC to peers with an `akka.quic://` address, and atomr's own
//! TCP to peers with an `akka.tcp://` address. It listens on one port number, for TCP and UDP. Nodes that are not
//! upgraded yet need no change, because atomr's TCP transport dials a member's host and port whatever the scheme
//! is.
//!
//! While TCP is on, the node is as insecure as atomr's transport: anybody who can reach the port can send gossip and tells in
//! any node's name, and can crash the process with a frame of ten bytes. [`end_tcp`](BothTransports::end_tcp) turns TCP off.
//!
//! # Before you begin
//!
//! Nodes restart one at a time. As in any atomr restart, tells sent over TCP to a stopped
//! node are lost. The procedure is tested with three nodes, without NAT or the split-brain resolver. You need:
//!
//! * An open UDP port with the same number as each node's TCP port. A node on TCP ignores an address's scheme and dials its host and
//!   port, so an upgraded node listens on both protocols. Leave this library's setting `tcp` off, because atomr's transport needs
//!   that port.
//! * A [certificate](crate::Identity) for each upgraded node.
//! * IPv4 addresses or host names, because atomr cannot parse numeric IPv6.
//! * Handlers that accept both `akka.tcp` and `akka.quic` in target paths.
//!
//! # Step 1: restart each node
//!
//! Keep the node's system name, host and port, and replace `TcpClusterTransport`:
//!
//! ```rust
//! use std::{error::Error, sync::Arc, time::Duration};
//!
//! use atomr_cluster::{ClusterEventBus, DaemonConfig, RemoteMessageSink, spawn_daemon};
//! use atomr_core::actor::Address;
//! use cluster_quic::atomr::{join_through, upgrade::BothTransports};
//! use cluster_quic::{Config, Identity};
//!
//! async fn run(identity: &Identity, sink: Arc<dyn RemoteMessageSink>, seed: &Address) -> Result<(), Box<dyn Error>> {
//!     let config = Config::builder("sys").bind("10.0.0.1:4400".parse()?).build()?;
//!     let both = Arc::new(BothTransports::bind(config, identity).await?);
//!     let daemon = Arc::new(spawn_daemon(both.address(), both.clone(), ClusterEventBus::new(), DaemonConfig::default()));
//!     both.start(daemon.gossip_inbox(), sink)?;
//!     let roles = vec!["backend".into()]; // those that the node had
//!     join_through(&*both, &daemon, roles, seed, Duration::from_secs(30)).await?; // akka.tcp or akka.quic
//!     both.retire_old_address(&daemon);
//!     Ok(tokio::signal::ctrl_c().await?)
//! }
//! ```
//!
//! Continue when `snapshot()` on every node shows the new address Up and the old one gone, normally within seconds. atomr 0.10.1
//! counts the two addresses as two members, so `retire_old_address` removes the old one on all nodes.
//!
//! # Step 2: end TCP
//!
//! When no `akka.tcp` member is left, call `both.end_tcp().await` on each node, or restart it with a plain `ClusterTransport`.
//! Sending to `akka.tcp` then fails.
//!
//! # Rolling back
//!
//! 1. Stop the upgraded node, and start the old program on its port.
//! 2. On a node that is still upgraded, call `both.retire(&daemon, address)` with the `akka.quic` address.
//!
//! If no upgraded node is left, call `daemon.down(address)` on all nodes within one gossip interval. Repeat that until the address no
//! longer returns. Meanwhile traffic flows, but the node counts as two members.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use atomr_cluster::{
    ClusterDaemonHandle, GossipPdu, GossipTransport, MemberStatus, MembershipState,
    RemoteMessageSink, TcpClusterTransport, VectorClock,
};
use atomr_core::actor::Address as AtomrAddress;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::task::coop;
use tokio::time::{Instant, sleep, timeout};

use super::{SendRemoteError, send_unfiltered};
use crate::config::Config;
use crate::error::{BindError, HandlerExists};
use crate::identity::Identity;
use crate::telemetry::stats::ShutdownReport;
use crate::transport::ClusterTransport;
use crate::wire::address::AddressError;
use crate::wire::frame::RemoteTell;

/// The scheme of `TcpClusterTransport`'s addresses.
const TCP: &str = "akka.tcp";

/// The pause between two checks for a retired address, and between two attempts to end the TCP listener.
const AGAIN: Duration = Duration::from_millis(20);

/// How often a node that is dropped tells its TCP listener to end.
const DROP_TRIES: u32 = 50;

/// How long [`BothTransports::end_tcp`] tries to close the TCP port.
const END_WITHIN: Duration = Duration::from_secs(5);

/// A node of an atomr cluster that speaks both QUIC and atomr's TCP, until all nodes speak QUIC.
///
/// Its address has the scheme `akka.quic`. Its old `akka.tcp` address, with the same host and port, still works.
///
/// [`shutdown`](Self::shutdown) says goodbye to the peers. Dropping the value ends the node at once. Both close
/// the TCP port, but TCP connections that other nodes have opened stay until those nodes close them.
#[must_use = "dropped, the node ends"]
pub struct BothTransports {
    quic: ClusterTransport,
    tcp: Arc<TcpClusterTransport>,
    /// The address at which this process can connect to its own TCP port.
    listening: SocketAddr,
    tcp_ended: AtomicBool,
    /// The runtime that the TCP listener runs on.
    runtime: Handle,
}

impl fmt::Debug for BothTransports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BothTransports({})", self.quic.address())
    }
}

impl BothTransports {
    /// Binds QUIC as [`ClusterTransport::bind`] does, and listens for TCP at the same address and port.
    ///
    /// `config` must have the same system name, port and advertised host that the node had for TCP. Behind NAT or
    /// in a container, the advertised port must lead to the bound one for both UDP and TCP.
    ///
    /// # Errors
    /// [`UpgradeError`]; nothing is left bound.
    pub async fn bind(config: Config, identity: &Identity) -> Result<Self, UpgradeError> {
        coop::consume_budget().await;
        let bind = config.bind;
        if bind.port() == 0 {
            return Err(UpgradeError::NoPort);
        }
        let quic = ClusterTransport::bind(config, identity)?;
        let old = tcp_address(&quic);
        let tcp = TcpClusterTransport::with_advertised(old.clone(), bind, old.host.clone());
        if let Err(error) = tcp.listen().await {
            // Dropping it would free the port only a moment later.
            quic.shutdown(Duration::ZERO).await;
            return Err(UpgradeError::Tcp(error));
        }
        let mut listening = bind;
        match bind.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => listening.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(ip) if ip.is_unspecified() => listening.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        let (tcp, runtime) = (Arc::new(tcp), Handle::current());
        Ok(Self { quic, tcp, listening, tcp_ended: AtomicBool::new(false), runtime })
    }

    /// Sets the gossip inbox and the tell sink for both transports. You can call it only once. Messages that arrive over TCP
    /// are not ordered relative to those that arrive over QUIC.
    ///
    /// # Errors
    /// [`HandlerExists`].
    pub fn start(
        &self,
        inbox: mpsc::UnboundedSender<GossipPdu>,
        sink: Arc<dyn RemoteMessageSink>,
    ) -> Result<(), HandlerExists> {
        self.quic.start(inbox.clone(), Arc::clone(&sink))?;
        self.tcp.start(inbox, sink);
        Ok(())
    }

    /// The QUIC transport, for its events, statistics and quarantine, and to pass to
    /// [`down_lost_members`](super::down_lost_members).
    pub fn quic(&self) -> &ClusterTransport {
        &self.quic
    }

    /// This node's address, with the scheme `akka.quic`.
    pub fn address(&self) -> AtomrAddress {
        self.quic.address().into()
    }

    /// The `akka.tcp` address that this node had before the upgrade.
    pub fn old_address(&self) -> AtomrAddress {
        tcp_address(&self.quic)
    }

    /// Sends a tell by QUIC or TCP, as the scheme of `target` says. TCP is best effort: the tell may be lost
    /// although the result is `Ok`. Call within a tokio runtime, because atomr's TCP transport sends on a task.
    ///
    /// # Errors
    /// [`SendRemoteError`]: for an address of another scheme, for an `akka.tcp` address after
    /// [`end_tcp`](Self::end_tcp), and when [`ClusterTransport::send_remote`] fails.
    pub fn send_remote(
        &self,
        target: &AtomrAddress,
        target_path: String,
        manifest: String,
        payload: Vec<u8>,
        sender_path: Option<String>,
    ) -> Result<(), SendRemoteError> {
        if !self.goes_by_tcp(target) {
            return self.quic.send_remote(target, target_path, manifest, payload, sender_path);
        }
        // atomr's transport would drop a tell to such an address without an error.
        if target.host.is_none() || target.port.is_none() {
            let error = AddressError::Local { address: target.to_string() };
            let tell = Box::new(RemoteTell { target_path, manifest, payload, sender_path });
            return Err(SendRemoteError::Address { error, tell });
        }
        self.tcp.send_remote(target, target_path, manifest, payload, sender_path);
        Ok(())
    }

    /// Removes this node's old address from the cluster, on all nodes and over both transports. It calls
    /// [`retire`](Self::retire) with [`old_address`](Self::old_address). Call it when the node has joined.
    ///
    /// The process behind the old address has ended, because this node could bind its port. The other nodes do not
    /// notice that by themselves.
    pub fn retire_old_address(
        self: &Arc<Self>,
        daemon: &Arc<ClusterDaemonHandle>,
    ) -> JoinHandle<()> {
        self.retire(daemon, self.old_address())
    }

    /// Removes the address `gone` from the cluster, on all nodes. It tells every member that `gone` is down, and
    /// repeats that whenever gossip brings `gone` back.
    ///
    /// Telling one member is not enough: atomr's merge keeps the entry that arrives last, so another node would
    /// bring `gone` back.
    ///
    /// Use it only for an address at which no node runs. A running node would be downed again and again.
    ///
    /// The task ends with the daemon, with the transport, or when you abort the handle. Call within a tokio
    /// runtime.
    pub fn retire(
        self: &Arc<Self>,
        daemon: &Arc<ClusterDaemonHandle>,
        gone: AtomrAddress,
    ) -> JoinHandle<()> {
        tokio::spawn(keep_away(Arc::downgrade(self), Arc::downgrade(daemon), gone))
    }

    /// Closes the TCP port. Sends to `akka.tcp` addresses are refused from now on. Call it once no member has such
    /// an address any more. TCP connections that other nodes opened stay until those nodes close them.
    ///
    /// Cancel-safe. After a cancelled call, call again to be sure that the port is closed.
    pub async fn end_tcp(&self) {
        self.tcp_ended.store(true, Ordering::Relaxed);
        let begin = Instant::now();
        // atomr's listener misses a request to end if somebody connects in the same moment. So ask until the port
        // refuses connections.
        loop {
            self.tcp.shutdown().await;
            sleep(AGAIN).await;
            if TcpStream::connect(self.listening).await.is_err() {
                return;
            }
            if begin.elapsed() > END_WITHIN {
                return tracing::warn!(port = self.listening.port(), "TCP port still open");
            }
            // Our own connection must be accepted first, or the listener misses the next request as well.
            sleep(AGAIN).await;
        }
    }

    /// Shuts the node down within `deadline`. It stops TCP at once, and then shuts QUIC down as [`ClusterTransport::shutdown`]
    /// does. The report covers only QUIC, because atomr's TCP transport keeps no statistics.
    pub async fn shutdown(&self, deadline: Duration) -> ShutdownReport {
        let begin = Instant::now();
        if timeout(deadline, self.end_tcp()).await.is_err() {
            tracing::warn!(port = self.listening.port(), "TCP port may still be open");
        }
        self.quic.shutdown(deadline.saturating_sub(begin.elapsed())).await
    }

    fn goes_by_tcp(&self, target: &AtomrAddress) -> bool {
        target.protocol == TCP && !self.tcp_ended.load(Ordering::Relaxed)
    }
}

impl Drop for BothTransports {
    fn drop(&mut self) {
        // atomr's listener does not end when it is dropped, and misses a request to end if somebody connects in
        // the same moment. A connection attempt would not show whether it ended, because another process may have
        // the port by now. So repeat the request.
        let tcp = Arc::clone(&self.tcp);
        self.runtime.spawn(async move {
            for _ in 0..DROP_TRIES {
                tcp.shutdown().await;
                sleep(AGAIN).await;
            }
        });
    }
}

/// Sending is best effort, as the trait requires.
impl GossipTransport for BothTransports {
    fn send(&self, target: &AtomrAddress, pdu: GossipPdu) {
        if self.tcp_ended.load(Ordering::Relaxed) {
            self.quic.send(target, pdu);
        } else if target.protocol == TCP {
            self.tcp.send(target, pdu);
        } else {
            // The filter would not see the gossip that arrives over TCP.
            send_unfiltered(&self.quic, target, &pdu);
        }
    }
}

fn tcp_address(quic: &ClusterTransport) -> AtomrAddress {
    let own = quic.address();
    AtomrAddress::remote(TCP, own.system(), own.host(), own.port())
}

async fn keep_away(
    transport: Weak<BothTransports>,
    daemon: Weak<ClusterDaemonHandle>,
    gone: AtomrAddress,
) {
    loop {
        let (Some(transport), Some(daemon)) = (transport.upgrade(), daemon.upgrade()) else {
            return;
        };
        let members = daemon.snapshot().state.members;
        let there = |status| {
            use MemberStatus::{Joining, Leaving, Up, WeaklyUp};
            matches!(status, Joining | WeaklyUp | Up | Leaving)
        };
        let entry = members.iter().find(|member| member.address == gone && there(member.status));
        if let Some(entry) = entry {
            tracing::info!(address = %gone, "retired address is still a member: announcing it as down");
            let mut state = MembershipState::new();
            state.add_or_update(entry.copy_with_status(MemberStatus::Down));
            let from = daemon.address().to_string();
            // The envelope holds a single entry, so its clock must not claim to know any node.
            let envelope = GossipPdu::Envelope { from, version: VectorClock::new(), state };
            for member in members.iter().filter(|member| member.address != gone) {
                match &member.address == daemon.address() {
                    true => daemon.apply_gossip(envelope.clone()),
                    false => GossipTransport::send(&*transport, &member.address, envelope.clone()),
                }
            }
        }
        drop((transport, daemon));
        sleep(AGAIN).await;
    }
}

/// Why [`BothTransports::bind`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeError {
    /// The configuration has port 0. It must have the port that the node had for TCP.
    #[error("the port must be the node's former TCP port, not 0")]
    NoPort,
    /// QUIC could not be bound.
    #[error(transparent)]
    Quic(#[from] BindError),
    /// The TCP port could not be bound. The old process may still be running.
    #[error("TCP port: {0}")]
    Tcp(io::Error),
}
