//! Nodes of the latest release against the present code. `.ci/mixed-versions` builds them and runs these tests.

// The folder `mixed/` has the programs of the nodes.
#[path = "mixed_atomr.rs"]
mod atomr;

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use cluster_quic::{ClusterTransport, Config, DevCa, Method};
use kit::Folder;

const LIMIT: Duration = Duration::from_secs(60);
const OLD: &str = "mixed_released";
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

    /// `carrier` may also be `cluster` or `daemon`, which run atomr over UDP.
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
    in_each_mix_over("udp", &scenario);
    in_each_mix_over("tcp", &scenario);
}

/// Runs `scenario(sender, receiver)` on four new pairs: each version sends, and each dials.
fn in_each_mix_over(carrier: &str, scenario: impl Fn(&ReleaseProcess, &ReleaseProcess)) {
    let certs = Folder::new();
    DevCa::load_or_create(&*certs).unwrap();
    for programs in [[OLD, NEW], [NEW, OLD]] {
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
fn raw_calls_and_typed_tells_work() {
    in_each_mix_over("udp", |sender, _| sender.run("raw-values"));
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
        sender.run("upload 100");
        receiver.until("uploads?", |stored| stored == "100");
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
    in_each_mix_over("udp", |sender, receiver| {
        sender.run("typed 50");
        receiver.until("typed?", |counts| counts == "50 50");
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn context_and_typed_streams_work_over_both_carriers() {
    for carrier in ["udp", "tcp"] {
        in_each_mix_over(carrier, |sender, _| {
            sender.run("context");
            sender.run("typed-streams 40");
            assert_eq!(sender.ask("carrier?").to_lowercase(), carrier);
        });
    }
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn large_packets_come_into_use() {
    in_each_mix_over("large-packets", |sender, _| sender.run("large-packets"));
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn batches_groups_and_the_context_of_a_node_work() {
    in_each_mix_over("udp", |sender, _| {
        ["batches", "group", "node-context"].into_iter().for_each(|command| sender.run(command));
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn all_kinds_of_grpc_work_over_both_carriers() {
    for carrier in ["udp", "tcp"] {
        in_each_mix_over(carrier, |sender, _| sender.run("grpc"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn released_nodes_are_members_of_a_group() {
    const LEN: Method<Vec<u8>, usize> = Method::new("typed/len");
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    let members = [OLD, NEW, OLD].map(|program| ReleaseProcess::start(program, &certs, "demo"));
    let addresses = members.each_ref().map(|(_, address)| address.parse().unwrap());
    for address in &addresses {
        node.peer(address).unwrap().connect().await.unwrap();
    }
    let (group, request) = (cluster_quic::group::Group::new(&node, &addresses), vec![7; 100]);
    assert_eq!(group.all(LEN, &request).within(LIMIT).await.unwrap().len(), 3);
    for _ in 0..100 {
        assert_eq!(group.any(LEN, &request).within(LIMIT).await, Ok(100));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn a_released_node_is_found_as_a_seed() {
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let (_old, address) = ReleaseProcess::start(OLD, &certs, "demo");
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    let mut seeds = node.seeds([address.replace("127.0.0.1", "localhost")]).unwrap();
    let found = tokio::time::timeout(LIMIT, seeds.absent(|_| false)).await.unwrap();
    assert_eq!(found.unwrap().to_string(), address);
}
