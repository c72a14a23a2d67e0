//! cluster-quic, with default settings.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use cluster_quic::options::Tcp;
use cluster_quic::raw::{RemoteMessageSink, RemoteTellRef, gossip_inbox};
use cluster_quic::{Address, ByteStream, ClusterTransport, Config, ConfigBuilder, Identity, Peer};
use serde::{Deserialize, Serialize};

use super::{Caller, Transport, read_stream, response, typed, write_stream};
use crate::control::{Api, Credentials, Setup, Shape};
use crate::meter;

/// For each peer.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(10);
const IP_AND_UDP_HEADERS: u16 = 28;
/// The largest `max_udp_payload`, and its default.
const MAX_UDP_PAYLOAD: u16 = 6500;

pub(crate) struct Ours(ClusterTransport);

/// A gossip message of about 200 bytes.
#[derive(Serialize, Deserialize)]
struct Probe {
    sender: u8,
    sent: Duration,
    #[serde(with = "serde_bytes")]
    padding: [u8; 188],
}

struct Sink;

impl RemoteMessageSink for Sink {
    fn deliver(&self, _: &Address, tell: RemoteTellRef<'_>) {
        meter::record_tell(tell.payload);
    }
}

/// The default settings, with the changes that the environment asks for.
pub(crate) fn config(ip: IpAddr) -> Result<ConfigBuilder> {
    let config = Config::builder("bench").bind(SocketAddr::new(ip, 0));
    let config = config.large_packets(std::env::var_os("PLAIN_PACKETS").is_none());
    let config = match std::env::var("TOTAL_MEMORY") {
        Ok(bytes) => config.total_memory(bytes.parse()?),
        Err(_) => config,
    };
    Ok(match std::env::var("SOCKET_BUFFER") {
        Ok(bytes) => config.socket_buffer(bytes.parse()?),
        Err(_) => config,
    })
}

impl Transport for Ours {
    type Connection = Peer;

    fn listen(setup: &Setup) -> Result<(Self, SocketAddr)> {
        let Credentials { chain, key, ca } = &setup.credentials;
        let identity = Identity::from_pem(chain.as_bytes(), key.as_bytes(), ca.as_bytes())?;
        let mut config = config(setup.ip)?;
        config = config.tcp(if setup.over_tcp { Tcp::Only } else { Tcp::Off });
        if let Some(mtu) = setup.packet_cap {
            config = config.max_udp_payload((mtu - IP_AND_UDP_HEADERS).min(MAX_UDP_PAYLOAD));
        }
        let node = ClusterTransport::bind(config.build()?, &identity)?;
        let (inbox, mut probes) = gossip_inbox::<Probe>(1024);
        node.start(inbox, Arc::new(Sink))?;
        tokio::spawn(async move {
            while let Some(probe) = probes.recv().await {
                meter::record_gossip(probe.message.sender, probe.message.sent);
            }
        });
        node.on_call_bytes("call", |_: Peer, request: Bytes| async move {
            Ok::<_, String>(Bytes::copy_from_slice(&response(&request)))
        })?;
        node.on_stream("stream", |stream: ByteStream| read_stream(stream))?;
        let address = SocketAddr::new(setup.ip, node.address().port());
        Ok((Self(node), address))
    }

    async fn connect(&self, to: SocketAddr) -> Result<Peer> {
        let peer = self.0.peer_at(&to.to_string())?;
        peer.connect().await?;
        Ok(peer)
    }

    fn share(to: Self::Connection, tasks: usize) -> Vec<Self::Connection> {
        vec![to; tasks]
    }

    async fn send_stream(to: Peer) -> Result<()> {
        write_stream(to.open_stream("stream").await?).await
    }

    fn caller(to: Peer) -> impl Caller {
        to
    }

    fn serve_typed(&self) -> Result<()> {
        typed::ours::serve(&self.0)
    }

    fn typed(
        &self,
        to: Peer,
        api: Api,
        shape: Shape,
    ) -> impl Future<Output = Result<f64>> + 'static {
        typed::ours::run(self.0.clone(), to.address().clone(), api, shape)
    }

    /// Sends from a thread, so that the wait for the busy worker counts as delay.
    fn start_gossip(to: &[Peer], sender: u8) {
        let peers = to.to_vec();
        std::thread::spawn(move || {
            for peer in peers.iter().cycle() {
                std::thread::sleep(GOSSIP_INTERVAL / peers.len() as u32);
                let probe = Probe { sender, sent: meter::now(), padding: [0x5a; 188] };
                if let Err(error) = peer.send_gossip(&probe) {
                    return meter::fail(format!("gossip: {error}"));
                }
            }
        });
    }
}

impl Caller for Peer {
    async fn request(&self, request: Bytes) -> Result<Bytes> {
        Ok(self.call_shared("call", request).await?)
    }
}
