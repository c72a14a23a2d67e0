//! Programs written against commit bc7c9ac. They use only its API, and must keep working unchanged.
#![allow(deprecated)]

use std::io::ErrorKind;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use cluster_quic::metrics::{Options, Reporter};
use cluster_quic::{
    Address, AlreadyStarted, BindError, ClusterTransport, Config, ConfigBuilder, ConfigError,
    DevCa, DevCertError, Event, Identity, IdentityError, IdentityWatch, InProcessNetwork, KeyLog,
    PeerError, RecordingSink, RemoteMessageSink, RemoteTell, RemoteTellRef, SendError, TellSink,
    gossip_inbox,
};
use kit::{Folder, LIMIT};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::{Instant, timeout};

/// Notes the thread that calls it.
#[derive(Default)]
struct Sink(Mutex<Option<ThreadId>>);

impl RemoteMessageSink for Sink {
    fn deliver(&self, _: &Address, tell: RemoteTellRef<'_>) {
        assert_ne!(tell.payload, b"panic", "on purpose");
        *self.0.lock().unwrap() = Some(thread::current().id());
    }

    fn may_block(&self) -> bool {
        true
    }
}

fn tell(text: &str) -> RemoteTell {
    RemoteTell::new("/user/a", "text", text.as_bytes())
}

fn config() -> ConfigBuilder {
    Config::builder("old").send_window(64 << 20)
}

/// A sender, and a receiver with this sink.
fn pair(config: ConfigBuilder, sink: impl Into<TellSink>) -> [ClusterTransport; 2] {
    let (network, config) = (InProcessNetwork::new(), config.build().unwrap());
    let nodes = ["a", "b"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    let started: Result<(), AlreadyStarted> = nodes[1].start(gossip_inbox::<u8>(1).0, sink);
    started.unwrap();
    nodes
}

#[tokio::test]
async fn a_sink_that_may_block_gets_threads() {
    let sink = Arc::new(Sink::default());
    for (registered, on_runtime) in [
        (TellSink::from(sink.clone()), false),
        (TellSink::from(sink.clone() as Arc<dyn RemoteMessageSink>), false),
        (TellSink::from(sink.clone()).never_blocks(), true),
    ] {
        let [a, b] = pair(config(), registered);
        a.tell(b.address(), tell("hello")).unwrap();
        a.flush(b.address()).await.unwrap();
        let caller = sink.0.lock().unwrap().take().unwrap();
        assert_eq!(caller == thread::current().id(), on_runtime);
        assert_eq!(a.peer(b.address()).unwrap().connection().unwrap().wire_version, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_an_event_a_statistic_and_a_metric() {
    let [a, b] = pair(config(), TellSink::from(Arc::new(Sink::default())).never_blocks());
    let mut events = b.events();
    for text in ["panic", "hello"] {
        a.tell(b.address(), tell(text)).unwrap();
    }
    let _ = a.flush(b.address()).await;
    loop {
        let event = timeout(LIMIT, events.recv()).await.unwrap().unwrap();
        if let Event::SinkPanicked { peer, lane: _ } = event {
            assert_eq!(peer, *a.address());
            break;
        }
    }
    assert_eq!(b.peers()[0].tells_received().sink_panics, 1);
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || Reporter::new(&b, Options::new()).report());
    let text = recorder.handle().render();
    let mut series = text.lines().filter(|line| line.starts_with("cluster_quic_sink_panics_total"));
    assert!(series.any(|line| line.ends_with(" 1")), "{text}");
}

#[tokio::test]
async fn dead_letters_come_back() {
    let [a, _b] = pair(config().retention(Duration::from_millis(100)), RecordingSink::new());
    let (lost, mut letters) = tokio::sync::mpsc::unbounded_channel();
    a.dead_letters(move |letter| lost.send(letter.tell.to_owned()).unwrap()).unwrap();
    assert!(matches!(a.dead_letters(|_| {}), Err(AlreadyStarted { .. })));
    let nobody: Address = "akka.quic://old@nobody:1".parse().unwrap();
    a.tell(&nobody, tell("lost")).unwrap();
    assert_eq!(timeout(LIMIT, letters.recv()).await.unwrap(), Some(tell("lost")));
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_wait_for_ack_delay() {
    let delay = Duration::from_millis(80);
    let [a, b] =
        pair(config().ack_delay(delay), TellSink::from(RecordingSink::new()).never_blocks());
    let start = Instant::now();
    a.tell(b.address(), tell("hello")).unwrap();
    a.flush(b.address()).await.unwrap();
    assert!(start.elapsed() >= delay, "{:?}", start.elapsed());
    assert!(config().ack_delay(2 * delay).build().is_err());
}

#[tokio::test]
async fn errors_have_a_field_named_source() {
    let [a, _b] = pair(config(), RecordingSink::new());
    let own = a.tell(a.address(), tell("hello"));
    assert!(matches!(own, Err(SendError::Peer { source: PeerError::Own(_), .. })));

    let (dir, ca) = (Folder::new(), DevCa::new("old").unwrap());
    let taken = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let config = config().bind(taken.local_addr().unwrap()).build().unwrap();
    let error = ClusterTransport::bind(config, &ca.identity(&["127.0.0.1"]).unwrap()).unwrap_err();
    assert!(
        matches!(error, BindError::Socket { source, .. } if source.kind() == ErrorKind::AddrInUse)
    );

    let missing = dir.join("missing.pem");
    let error = Identity::from_pem_files(&missing, &missing, &missing).unwrap_err();
    assert!(
        matches!(error, IdentityError::Read { source, .. } if source.kind() == ErrorKind::NotFound)
    );

    ca.write_to(&*dir, "a", &["a"]).unwrap();
    let error = ca.write_to(dir.join("a.pem"), "a", &["a"]).unwrap_err();
    assert!(
        matches!(error, DevCertError::File { source, .. } if source.kind() == ErrorKind::AlreadyExists)
    );
}

// These only have to compile.
const _: fn(IdentityWatch) = IdentityWatch::abort;
const _: fn(cluster_quic::AddressError) -> ConfigError = From::from;
const _: fn(rcgen::Error) -> DevCertError = From::from;
const _: fn(&KeyLog) -> &dyn rustls::KeyLog = |log| log;
const _: fn(ConfigError) -> bool = |error| matches!(error, ConfigError::SendWindow { .. });
