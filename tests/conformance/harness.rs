//! Nodes on either backend, and sinks that check what they get.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use cluster_quic::bench_support::without_call_batches;
use cluster_quic::options::Tcp;
use cluster_quic::raw::{RemoteMessageSink, RemoteTellRef};
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigBuilder, Identity, InProcessNetwork, Received,
    RecordingSink, RemoteTell,
};
use kit::new_identity;
use tokio::sync::mpsc;

/// A backend under test.
pub(crate) trait Net {
    /// A node named `name`, where the backend has names.
    fn node(
        &self,
        name: &str,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> ClusterTransport;

    /// Starts a new process at the address of a node that was shut down.
    fn reborn(
        &self,
        old: &Address,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> ClusterTransport;

    /// Returns an address at which no node runs.
    fn nobody(&self) -> Address;
}

/// The nodes' settings, with short times so that dials fail fast.
fn config() -> ConfigBuilder {
    let ms = Duration::from_millis;
    let config =
        Config::builder("test").dial_timeout(ms(1_000)).backoff_min(ms(10)).backoff_max(ms(200));
    if std::env::var_os("CLUSTER_QUIC_NO_BATCHES").is_some() {
        without_call_batches(config)
    } else {
        config
    }
}

pub(crate) struct Quic(Identity, Tcp);

impl Quic {
    pub(crate) fn new() -> Self {
        Self(new_identity(), Tcp::Off)
    }

    pub(crate) fn over_tcp() -> Self {
        Self(new_identity(), Tcp::Only)
    }
}

impl Net for Quic {
    fn node(
        &self,
        _: &str,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> ClusterTransport {
        ClusterTransport::bind(adapt(config().tcp(self.1)).build().unwrap(), &self.0).unwrap()
    }

    fn reborn(
        &self,
        old: &Address,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> ClusterTransport {
        let bind = ([127, 0, 0, 1], old.port()).into();
        ClusterTransport::bind(adapt(config().tcp(self.1).bind(bind)).build().unwrap(), &self.0)
            .unwrap()
    }

    fn nobody(&self) -> Address {
        // Keep sockets that never answer, so that no other program gets the port.
        let port = loop {
            let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            let address = udp.local_addr().unwrap();
            if let Ok(tcp) = std::net::TcpListener::bind(address) {
                std::mem::forget((udp, tcp));
                break address.port();
            }
        };
        Address::new("test", "127.0.0.1", port).unwrap()
    }
}

#[derive(Default)]
pub(crate) struct InProcess(InProcessNetwork);

impl Net for InProcess {
    fn node(
        &self,
        name: &str,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> ClusterTransport {
        ClusterTransport::in_process(adapt(config()).build().unwrap(), &self.0, name).unwrap()
    }

    fn reborn(
        &self,
        old: &Address,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> ClusterTransport {
        self.0.kill(old);
        self.node(old.host(), adapt)
    }

    fn nobody(&self) -> Address {
        Address::new("test", "nobody", 1).unwrap()
    }
}

pub(crate) type Node = kit::Node<String, 64>;

/// A tell numbered `n`, to one of 16 targets.
pub(crate) fn tell(n: u64) -> RemoteTell {
    RemoteTell {
        target_path: format!("/user/target-{}", n % 16),
        manifest: "number".into(),
        payload: n.to_le_bytes().to_vec(),
        sender_path: n.is_multiple_of(3).then(|| "/user/sender".into()),
    }
}

pub(crate) fn number(payload: &[u8]) -> u64 {
    u64::from_le_bytes(*payload.first_chunk().unwrap())
}

/// A sink that blocks its thread for tells to `/user/blocked` until it is opened.
pub(crate) struct GateSink {
    open: Mutex<bool>,
    opened: Condvar,
    entered: mpsc::UnboundedSender<()>,
    pub(crate) recorded: RecordingSink,
}

impl GateSink {
    /// Returns the sink, and a channel that gets a message for each blocked call.
    pub(crate) fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<()>) {
        let (entered, calls) = mpsc::unbounded_channel();
        let (open, opened) = (Mutex::new(false), Condvar::new());
        (Arc::new(Self { open, opened, entered, recorded: RecordingSink::default() }), calls)
    }

    pub(crate) fn open(&self) {
        *self.open.lock().unwrap() = true;
        self.opened.notify_all();
    }
}

/// How long a call blocks at most.
const BLOCKS: Duration = Duration::from_secs(60);

impl RemoteMessageSink for GateSink {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        if tell.target_path == "/user/blocked" {
            let open = self.open.lock().unwrap();
            if !*open {
                let _ = self.entered.send(());
            }
            // Do not block for ever: if the test fails meanwhile, its runtime waits for this call before it ends.
            drop(self.opened.wait_timeout_while(open, BLOCKS, |open| !*open).unwrap());
        }
        self.recorded.deliver(from, tell);
    }
}

/// Passes the raw tells of `node` to the result.
pub(crate) fn tells_of(node: &ClusterTransport) -> mpsc::UnboundedReceiver<Received> {
    let (sender, tells) = mpsc::unbounded_channel();
    node.on_tell(move |tell| std::future::ready(sender.send(tell))).unwrap();
    tells
}
