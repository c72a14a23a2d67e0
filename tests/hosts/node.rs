//! Nodes on hosts, and probes that time each kind of traffic between two of them.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cluster_quic::errors::BindError;
use cluster_quic::raw::{Gossip, RemoteTellRef, gossip_inbox};
use cluster_quic::{ByteStream, ClusterTransport, Config, ConfigBuilder, DevCa, Identity, Peer};
use kit::hosts::Host;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(crate) const PORT: u16 = 7000;

/// What takes longer is blocked, even on a busy machine.
const BLOCKED: Duration = Duration::from_secs(20);

static CA: LazyLock<DevCa> = LazyLock::new(|| DevCa::new("test").unwrap());

/// The defaults, with the socket buffers that stock Linux grants.
pub(crate) fn config(ip: IpAddr) -> ConfigBuilder {
    let config = Config::builder("test").bind((ip, PORT).into());
    config.advertise_host(ip.to_string()).socket_buffer(212_992)
}

pub(crate) fn identity(ip: IpAddr) -> Identity {
    CA.identity(&[ip.to_string()]).unwrap()
}

pub(crate) fn bind(
    runtime: &Runtime,
    ip: IpAddr,
    config: ConfigBuilder,
) -> Result<ClusterTransport, BindError> {
    let identity = identity(ip);
    let bind = async move { ClusterTransport::bind(config.build().unwrap(), &identity) };
    runtime.block_on(runtime.spawn(bind)).unwrap()
}

pub(crate) fn tell(payload: &[u8]) -> RemoteTellRef<'_> {
    RemoteTellRef { target_path: "/user/a", manifest: "m", payload, sender_path: None }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Probe {
    Gossip,
    Call,
    Tell,
    /// Echoes 16 KiB.
    Stream,
}

/// A node with a worker thread of its own, which answers probes.
pub(crate) struct EchoNode {
    pub(crate) transport: ClusterTransport,
    pub(crate) ip: IpAddr,
    pub(crate) runtime: Runtime,
    gossip: mpsc::Receiver<Gossip<u8>>,
}

impl EchoNode {
    pub(crate) fn start(host: &Host, ip: IpAddr) -> Self {
        Self::with_config(host, ip, config(ip))
    }

    pub(crate) fn with_config(host: &Host, ip: IpAddr, config: ConfigBuilder) -> Self {
        let runtime = host.runtime();
        let transport = bind(&runtime, ip, config).unwrap();
        let (inbox, gossip) = gossip_inbox(16);
        transport.on_gossip(inbox).unwrap();
        transport.on_tell(|_| async {}).unwrap();
        transport.on_call("echo", |_, n: u8| async move { n }).unwrap();
        let echo = |stream: ByteStream| async {
            let (mut reader, mut writer) = stream.into_split();
            tokio::io::copy(&mut reader, &mut writer).await?;
            writer.shutdown().await
        };
        transport.on_stream("echo", echo).unwrap();
        Self { transport, ip, runtime, gossip }
    }

    pub(crate) fn peer(&self, ip: IpAddr) -> Peer {
        self.transport.peer_at(&SocketAddr::new(ip, PORT).to_string()).unwrap()
    }

    /// Returns how long `work` took.
    pub(crate) fn time(&self, what: &str, work: impl Future<Output = ()>) -> Duration {
        let begin = Instant::now();
        let done = self.runtime.block_on(async { timeout(BLOCKED, work).await });
        assert!(done.is_ok(), "{what} is blocked");
        begin.elapsed()
    }

    pub(crate) fn probe(&self, probe: Probe, to: &mut Self) -> Duration {
        let peer = self.peer(to.ip);
        self.time(&format!("{probe:?}"), async {
            match probe {
                Probe::Gossip => {
                    peer.send_gossip(&7_u8).unwrap();
                    to.gossip.recv().await.unwrap();
                }
                Probe::Call => assert_eq!(peer.call::<u8>("echo", &7_u8).await.unwrap(), 7),
                Probe::Tell => {
                    peer.tell(tell(b"small")).unwrap();
                    peer.flush().await.unwrap();
                }
                Probe::Stream => {
                    let mut stream = peer.open_stream("echo").await.unwrap();
                    stream.write_all(&[7; 16 * 1024]).await.unwrap();
                    stream.shutdown().await.unwrap();
                    assert_eq!(stream.read_to_end(&mut Vec::new()).await.unwrap(), 16 * 1024);
                }
            }
        })
    }
}
