//! Nodes under turmoil. Copy [`Socket`] and [`bind`]: they need the feature `custom-socket`, and quinn 0.11.
//!
//! They pass turmoil's UDP socket to `ClusterTransport::bind_socket`. Address nodes by the IP address from `turmoil::lookup`, because they
//! do not use turmoil's DNS. Issue their certificates with `DevCa`. Those certificates are random, so such a run does not repeat exactly.

use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use cluster_quic::options::CustomSocket;
use cluster_quic::{Address, ClusterTransport, Config, DevCa, Event, Identity, Method, Runtime};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use turmoil::net::UdpSocket;

const PORT: u16 = 4400;
const DOUBLE: Method<u32, u32> = Method::new("double");

type Receiving = Pin<Box<dyn Future<Output = io::Result<(Vec<u8>, SocketAddr)>> + Send>>;

/// turmoil's UDP socket, for quinn.
struct Socket {
    udp: Arc<UdpSocket>,
    address: SocketAddr,
    /// turmoil has no `poll_recv_from`, so the future is kept between polls.
    receiving: Mutex<Option<Receiving>>,
}

impl std::fmt::Debug for Socket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Socket({})", self.address)
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.udp.try_send_to(transmit.contents, transmit.destination).map(drop)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut receiving = self.receiving.lock().unwrap();
        let next = receiving.get_or_insert_with(|| {
            let (udp, mut datagram) = (Arc::clone(&self.udp), vec![0; buffers[0].len()]);
            Box::pin(async move {
                let (len, from) = udp.recv_from(&mut datagram).await?;
                datagram.truncate(len);
                Ok((datagram, from))
            })
        });
        let received = ready!(next.as_mut().poll(cx));
        *receiving = None;
        let (datagram, addr) = received?;
        let len = datagram.len();
        buffers[0][..len].copy_from_slice(&datagram);
        metas[0] = RecvMeta { addr, len, stride: len, ..RecvMeta::default() };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Starts the node of the running host. Its address is an IP address, because a node does not use turmoil's DNS.
async fn bind(host: &str, identity: &Identity) -> turmoil::Result<ClusterTransport> {
    let udp = Arc::new(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?);
    let address = SocketAddr::new(turmoil::lookup(host), PORT);
    let socket = Arc::new(Socket { udp, address, receiving: Mutex::default() });
    let now = turmoil::sim_elapsed().ok_or("not in a host")?.as_micros() as u64;
    let config =
        Config::builder("demo").runtime(Runtime::Simulated).incarnation(now + 1).build()?;
    let socket = CustomSocket { socket, seed: Some([7; 32]) };
    Ok(ClusterTransport::bind_socket(config, identity, socket)?)
}

#[test]
fn partition_and_bounce() -> turmoil::Result {
    let mut sim = turmoil::Builder::new()
        .rng_seed(7)
        .tick_duration(Duration::from_millis(5))
        .simulation_duration(Duration::from_secs(60))
        .build();
    let ips = ["server", "client"].map(|host| sim.lookup(host).to_string());
    let identity = DevCa::new("demo")?.identity(&ips)?;
    let server = Address::new("demo", &ips[0], PORT)?;

    let of_server = identity.clone();
    sim.host("server", move || {
        let identity = of_server.clone();
        async move {
            let node = bind("server", &identity).await?;
            DOUBLE.serve(&node, |_from, n| async move { Ok(2 * n) })?;
            std::future::pending().await
        }
    });
    let (healed, mut is_healed) = tokio::sync::oneshot::channel();
    sim.client("client", async move {
        let node = bind("client", &identity).await?;
        let double = || DOUBLE.call(&node, &server, &21);
        assert_eq!(double().await?, 42);

        turmoil::partition("client", "server");
        double().within(Duration::from_secs(1)).await.unwrap_err();
        turmoil::repair("client", "server");
        assert_eq!(double().await?, 42);

        let mut events = node.events();
        healed.send(()).unwrap();
        while !matches!(events.recv().await.unwrap(), Event::PeerRestarted { .. }) {}
        assert_eq!(double().await?, 42);
        Ok(())
    });
    while is_healed.try_recv().is_err() {
        sim.step()?;
    }
    sim.bounce("server");
    sim.run()
}
