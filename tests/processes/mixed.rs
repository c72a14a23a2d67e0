//! Nodes of earlier releases against the present code. `.ci/mixed-versions` builds them and runs these tests.

// The folder `mixed/` has the programs of the nodes.
#[path = "mixed_atomr.rs"]
mod atomr;

use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use cluster_quic::{
    AssociationError, CallError, ClusterTransport, Config, DevCa, Event, Feed, FlushError,
    GossipTopic, IdentityFiles, Method, MethodError, Topic,
};
use kit::Folder;

const LIMIT: Duration = Duration::from_secs(60);
const V0_1_0: &str = "mixed_ae4daab";
const V0_1_1: &str = "mixed_e46622f";
const V0_1_2: &str = "mixed_4826404";
const V0_1_3: &str = "mixed_a7cbd2a9";
const V0_1_4: &str = "mixed_1e13d92d";
const V0_1_5: &str = "mixed_a18f85cf";
const NEW: &str = "mixed_node";

/// A process that runs one of the programs in `mixed/`.
struct ReleaseProcess {
    program: &'static str,
    child: Child,
    lines: Receiver<String>,
}

impl ReleaseProcess {
    /// Also returns the node's address.
    fn start(program: &'static str, certs: &Path, system: &str) -> (Self, String) {
        Self::start_over("udp", program, certs, system)
    }

    /// Releases before 0.1.2 ignore `carrier`. Since 0.1.5, it may also be `actors` or `daemon`, which run atomr over UDP.
    fn start_over(
        carrier: &str,
        program: &'static str,
        certs: &Path,
        system: &str,
    ) -> (Self, String) {
        let built = std::env::var("CLUSTER_QUIC_MIXED_NODES").expect("run .ci/mixed-versions");
        let mut command = Command::new(Path::new(&built).join(program));
        command.arg(certs).args([system, carrier]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || output.lines().try_for_each(|line| sender.send(line.unwrap())));
        let node = Self { program, child, lines };
        let address = node.lines.recv_timeout(LIMIT).unwrap();
        (node, address)
    }

    fn ask(&self, command: &str) -> String {
        // If the process has exited, its last line says why.
        let _ = writeln!(self.child.stdin.as_ref().unwrap(), "{command}");
        let line = self.lines.recv_timeout(LIMIT);
        let line = line.unwrap_or_else(|error| panic!("{}, {command}: {error}", self.program));
        assert!(!line.starts_with("panicked"), "{}, {command}: {line}", self.program);
        line
    }

    fn run(&self, command: &str) {
        assert_eq!(self.ask(command), "ok");
    }

    fn until(&self, query: &str, expected: impl Fn(&str) -> bool) -> String {
        let started = Instant::now();
        loop {
            let line = self.ask(query);
            if expected(&line) {
                return line;
            }
            assert!(started.elapsed() < LIMIT, "{}, {query} {line}", self.program);
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for ReleaseProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.lines.iter().for_each(|line| println!("{}: {line}", self.program));
    }
}

fn in_each_mix(scenario: impl Fn(&ReleaseProcess, &ReleaseProcess)) {
    for old in [V0_1_0, V0_1_1, V0_1_2, V0_1_3, V0_1_4, V0_1_5] {
        in_each_mix_with(old, "udp", &scenario);
    }
    for old in [V0_1_2, V0_1_3, V0_1_4, V0_1_5] {
        in_each_mix_with(old, "tcp", &scenario);
    }
}

/// Runs `scenario(sender, receiver)` on four new pairs: each version sends, and each dials.
fn in_each_mix_with(
    old: &'static str,
    carrier: &str,
    scenario: impl Fn(&ReleaseProcess, &ReleaseProcess),
) {
    let certs = Folder::new();
    DevCa::load_or_create(&*certs).unwrap();
    for programs in [[old, NEW], [NEW, old]] {
        for dialler in 0..2 {
            println!("{} sends, {} dials over {carrier}", programs[0], programs[dialler]);
            let [(sender, from), (receiver, to)] =
                programs.map(|p| ReleaseProcess::start_over(carrier, p, &certs, "demo"));
            sender.run(&to);
            receiver.run(&from);
            [&sender, &receiver][dialler].run("dial");
            scenario(&sender, &receiver);
            sender.run("shutdown");
        }
    }
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn tells_survive_broken_connections() {
    in_each_mix(|sender, receiver| {
        // By chance, all breaks of a round may come at moments when no tell is on its way.
        let has_resent = (1..=5).any(|round| {
            sender.run("tell-and-break 10000");
            sender.run("flush");
            assert_eq!(receiver.ask("tells?"), (round * 10_000).to_string());
            sender.ask("resent?") == "true"
        });
        assert!(has_resent);
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn gossip_passes_a_stalled_lane() {
    in_each_mix(|sender, receiver| {
        receiver.run("stall");
        // Several stream windows.
        sender.run("tell 900");
        sender.run("call 50");
        sender.run("gossip 50");
        receiver.until("gossip?", |count| count == "50");
        assert_eq!(receiver.ask("tells?"), "0");
        receiver.run("resume");
        sender.run("flush");
        assert_eq!(receiver.ask("tells?"), "900");
        assert_eq!(sender.ask("resent?"), "false");
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn many_calls_and_large_calls_are_handled_once() {
    for (command, count) in [("call", "1000"), ("call-large", "3")] {
        in_each_mix(|sender, receiver| {
            sender.run(&format!("{command} {count}"));
            assert_eq!(receiver.ask("calls?"), count);
        });
    }
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn calls_nest_back_and_forth() {
    in_each_mix(|sender, _| sender.run("call-nested 12"));
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn byte_streams_come_back_intact() {
    in_each_mix(|sender, _| sender.run("stream 3"));
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn short_uploads_wait_for_a_slow_handler() {
    in_each_mix(|sender, receiver| {
        // A node of 0.1.0 refuses more than `max_streams`.
        let count = if receiver.program == V0_1_0 { "16" } else { "100" };
        sender.run(&format!("upload {count}"));
        receiver.until("uploads?", |stored| stored == count);
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn tells_survive_certificate_renewals() {
    in_each_mix(|sender, receiver| {
        receiver.run("stall");
        sender.run("tell 900");
        for (renewing, other) in [(sender, receiver), (receiver, sender)] {
            let before = other.until("certificate?", |shown| shown != "None");
            renewing.run("renew");
            other.until("certificate?", |shown| shown != "None" && shown != before);
        }
        receiver.run("resume");
        sender.run("flush");
        assert_eq!(receiver.ask("tells?"), "900");
        sender.run("call 10");
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn typed_declarations_work() {
    for old in [V0_1_1, V0_1_2, V0_1_3, V0_1_4, V0_1_5] {
        in_each_mix_with(old, "udp", |sender, receiver| {
            sender.run("typed 50");
            receiver.until("typed?", |counts| counts == "50 50");
        });
    }
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn context_and_typed_streams_work_over_both_carriers() {
    for old in [V0_1_2, V0_1_3, V0_1_4, V0_1_5] {
        for carrier in ["udp", "tcp"] {
            in_each_mix_with(old, carrier, |sender, _| {
                sender.run("context");
                sender.run("typed-streams 40");
                assert_eq!(sender.ask("carrier?").to_lowercase(), carrier);
            });
        }
    }
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn large_packets_come_into_use() {
    for old in [V0_1_2, V0_1_3, V0_1_4, V0_1_5] {
        in_each_mix_with(old, "large-packets", |sender, _| sender.run("large-packets"));
    }
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn batches_groups_and_the_context_of_a_node_work() {
    for old in [V0_1_3, V0_1_4, V0_1_5] {
        in_each_mix_with(old, "udp", |sender, _| {
            ["batches", "group", "node-context"]
                .into_iter()
                .for_each(|command| sender.run(command));
        });
    }
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn all_kinds_of_grpc_work_over_both_carriers() {
    for old in [V0_1_4, V0_1_5] {
        for carrier in ["udp", "tcp"] {
            in_each_mix_with(old, carrier, |sender, _| sender.run("grpc"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn a_released_node_gets_every_vector_that_fits_its_encoding() {
    const LEN: Method<Vec<u8>, usize> = Method::new("typed/len");
    const BLOB: Topic<Vec<u8>> = Topic::new("typed/blob");
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let (_old, address) = ReleaseProcess::start(V0_1_1, &certs, "demo");
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    let to = address.parse().unwrap();
    let random = RandomState::new();
    let block = Vec::from_iter((0..100_000).map(|n| random.hash_one(n) as u8));
    let too_large = block.repeat(140);
    // Queued before the peer's release is known.
    for blob in [&block, &too_large, &block] {
        BLOB.tell(&node, &to, blob).unwrap();
    }
    assert_eq!(node.flush(&to).await, Err(FlushError::Lost { frames: 1 }));
    assert_eq!(node.peer_stats(&to).unwrap().tells().acknowledged_frames, 2);
    let compressible = vec![99; 9_000_000];
    assert_eq!(LEN.call(&node, &to, &compressible).within(LIMIT).await, Ok(compressible.len()));
    let error = LEN.call(&node, &to, &too_large).within(LIMIT).await.unwrap_err();
    assert!(
        matches!(error, MethodError::Call { error: CallError::TooLarge { .. }, .. }),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn released_nodes_are_members_of_a_group() {
    const LEN: Method<Vec<u8>, usize> = Method::new("typed/len");
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    // The first has no declarations.
    let members = [V0_1_0, V0_1_1, V0_1_2, V0_1_3, V0_1_4, V0_1_5]
        .map(|program| ReleaseProcess::start(program, &certs, "demo"));
    let addresses = members.each_ref().map(|(_, address)| address.parse().unwrap());
    for address in &addresses {
        node.peer(address).unwrap().connect().await.unwrap();
    }
    let (group, request) = (cluster_quic::group::Group::new(&node, &addresses), vec![7; 100]);
    let partial = group.all(LEN, &request).within(LIMIT).await.unwrap_err();
    assert_eq!((partial.responses.len(), &partial.missing[0].0), (5, &addresses[0]));
    for _ in 0..100 {
        assert_eq!(group.any(LEN, &request).within(LIMIT).await, Ok(100));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn nodes_before_0_1_4_implement_no_grpc_service() {
    use interop::{Message, TestClient};
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    for old in [V0_1_0, V0_1_1, V0_1_2, V0_1_3] {
        let (_old, address) = ReleaseProcess::start(old, &certs, "demo");
        let channel = cluster_quic::tonic::Channel::new(&node, &address.parse().unwrap());
        let mut client = TestClient::new(channel);
        let call = client.unary(Message::default()).await.unwrap_err();
        let stream = client.upload(futures_util::stream::pending()).await.unwrap_err();
        for status in [call, stream] {
            assert_eq!(status.code(), tonic::Code::Unimplemented, "{old}: {status}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn a_released_node_loses_no_context_in_silence() {
    use cluster_quic::{CallContext, SendError, Upload};
    const LEN: Method<Vec<u8>, usize> = Method::new("typed/len");
    const BLOB: Topic<Vec<u8>> = Topic::new("typed/blob");
    const LIST: Feed<u32, serde::de::IgnoredAny> = Feed::new("typed/list");
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let (_old, address) = ReleaseProcess::start(V0_1_1, &certs, "demo");
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    let (to, deadline) = (&address.parse().unwrap(), CallContext::new().within(LIMIT));
    let valued = &node.with_context(&deadline.clone().with("id", "7").unwrap());
    // Queued before the peer's release is known.
    BLOB.tell(valued, to, &vec![1]).unwrap();
    assert_eq!(node.flush(to).await, Err(FlushError::Lost { frames: 1 }));
    assert_eq!(BLOB.tell(valued, to, &vec![1]), Err(SendError::Unsupported(())));
    let cause = |error: Option<MethodError>| match error {
        Some(MethodError::Call { error, .. }) => error,
        other => panic!("{other:?}"),
    };
    assert_eq!(cause(LEN.call(valued, to, &vec![1]).await.err()), CallError::Unsupported);
    assert_eq!(cause(LIST.subscribe(valued, to, &1).await.err()), CallError::Unsupported);
    assert_eq!(cause(UPLOAD.open(valued, to, &()).await.err()), CallError::Unsupported);

    let timed = &node.with_context(&deadline);
    assert_eq!(LEN.call(timed, to, &vec![1]).await, Ok(1));
    assert!(LIST.subscribe(timed, to, &1).await.unwrap().recv().await.unwrap().is_ok());
    assert_eq!(cause(UPLOAD.open(timed, to, &()).await.err()), CallError::NoHandler);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn a_released_node_is_found_as_a_seed() {
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    for old in [V0_1_0, V0_1_1, V0_1_2, V0_1_3, V0_1_4, V0_1_5] {
        let (_old, address) = ReleaseProcess::start(old, &certs, "demo");
        let node =
            ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
        let mut seeds = node.seeds([address.replace("127.0.0.1", "localhost")]).unwrap();
        let found = tokio::time::timeout(LIMIT, seeds.absent(|_| false)).await.unwrap();
        assert_eq!(found.unwrap().to_string(), address);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn a_node_of_0_1_0_refuses_declarations_and_gets_no_gossip_topics() {
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let (old, address) = ReleaseProcess::start(V0_1_0, &certs, "demo");
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    old.run(&node.address().to_string());
    let to = address.parse().unwrap();
    let call = Method::<u32, u32>::new("nest").call(&node, &to, &0).await.unwrap_err();
    let feed = Feed::<(), ()>::new("watch").subscribe(&node, &to, &()).await.unwrap_err();
    assert!(call.is_unhandled() && feed.is_unhandled(), "{call}, {feed}");
    for n in 0..3_u32 {
        GossipTopic::new("load").send(&node, &to, &n).unwrap();
        node.send_gossip(&to, &n).unwrap();
    }
    old.until("gossip?", |count| count == "3");
    assert_eq!(node.peer_stats(&to).unwrap().gossip.dropped, 3);
}

/// The hello follows the TLS handshake, so the old node has also accepted the certificates.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn the_certificates_of_bc7c9ac_load_and_its_nodes_are_refused_by_name() {
    for (system, name) in [("demo", "node"), ("d", "added")] {
        let certs = Folder::new();
        let (old, address) = ReleaseProcess::start("mixed_bc7c9ac", &certs, system);
        DevCa::load(&*certs).unwrap().unwrap().write_to(&*certs, "added", &["127.0.0.1"]).unwrap();
        let pem = |name: &str| certs.join(format!("{name}.pem"));
        let files = IdentityFiles::new(pem(name), pem(&format!("{name}-key")), pem("ca"));
        let config = Config::builder(system).bind(([127, 0, 0, 1], 0).into()).build().unwrap();
        let node = ClusterTransport::bind(config, &files.load().unwrap()).unwrap();
        let mut events = node.events();

        let told = old.ask(&node.address().to_string());
        assert!(told.contains("bc7c9ac"), "{told}");
        node.send_gossip(&address.parse().unwrap(), &0).unwrap();
        let mut errors = [None, None];
        while errors.contains(&None) {
            match tokio::time::timeout(LIMIT, events.recv()).await.unwrap().unwrap() {
                Event::IncomingRefused { error, .. } => errors[0] = Some(error),
                Event::DialFailed { error, .. } => errors[1] = Some(error),
                _ => {}
            }
        }
        for error in errors.into_iter().flatten() {
            let named = matches!(&error, AssociationError::Version(why) if why.contains("bc7c9ac"));
            assert!(named, "{error}");
        }
    }
}
