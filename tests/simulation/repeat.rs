//! A seed repeats a run: every event and message of a cluster, in the same order and at the same times.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::foca::{Swim, lan};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Address, ClusterTransport, Config, Feed, InProcessNetwork, Method, Topic};
use futures_util::stream;
use kit::process::child;
use kit::seeds::{only, simulate};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const ECHO: Method<u32, u32> = Method::new("echo");
const COUNT: Topic<u32> = Topic::new("count");
const TICKS: Feed<(), u32> = Feed::new("ticks");

const NODES: usize = 6;
const SECOND: Duration = Duration::from_secs(1);

enum Net {
    Quic(Simulation),
    InProcess(InProcessNetwork),
}

impl Net {
    fn start(&self, host: &str) -> ClusterTransport {
        let config = Config::builder("sim").idle_timeout(2 * SECOND).dial_timeout(SECOND);
        let config = config.build().unwrap();
        match self {
            Self::Quic(simulation) => simulation.start(config, host),
            Self::InProcess(network) => ClusterTransport::in_process(config, network, host),
        }
        .unwrap()
    }

    /// Between the first two nodes and the others.
    fn partition(&self, on: bool) {
        for (a, b) in (0..2).flat_map(|a| (2..NODES).map(move |b| (address(a), address(b)))) {
            match self {
                Self::Quic(simulation) if on => simulation.partition(&a, &b),
                Self::Quic(simulation) => simulation.heal(&a, &b),
                Self::InProcess(network) if on => network.cut(&a, &b),
                Self::InProcess(network) => network.heal(&a, &b),
            }
        }
    }

    fn kill(&self, node: &Address) {
        match self {
            Self::Quic(simulation) => simulation.kill(node),
            Self::InProcess(network) => network.kill(node),
        }
    }
}

fn address(n: usize) -> Address {
    Address::new("sim", format!("node-{n}"), 1).unwrap()
}

/// The lines of all nodes, and which node writes through this handle.
#[derive(Clone)]
struct Log {
    lines: Arc<Mutex<Vec<String>>>,
    begin: Instant,
    node: usize,
}

impl Log {
    fn write(&self, what: impl Debug) {
        let line = format!("{:?} at {}: {what:?}", self.begin.elapsed(), self.node);
        self.lines.lock().unwrap().push(line);
    }
}

/// Runs SWIM, and calls, tells and subscribes to all nodes.
struct Member {
    node: ClusterTransport,
    _swim: Swim,
    _tasks: JoinSet<()>,
}

impl Member {
    fn start(net: &Net, log: Log) -> Self {
        let node = net.start(address(log.node).host());
        ECHO.serve(&node, |_, n| async move { Ok(n) }).unwrap();
        let told = |log: Log, from: cluster_quic::Peer, n| async move {
            log.write(("told", from.address().host(), n));
        };
        COUNT.serve_with(&node, log.clone(), told).unwrap();
        let tick = |n| async move {
            sleep(SECOND).await;
            Some((n, n + 1))
        };
        TICKS.serve(&node, move |_, ()| async move { Ok(stream::unfold(0, tick)) }).unwrap();
        let swim = Swim::start(&node, lan(NODES as u32)).unwrap();
        swim.join([address(0)]);

        // These two outlive the member, to see its end.
        let (mut events, own_log) = (node.events(), log.clone());
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                own_log.write(event);
            }
        });
        let (mut changes, own_log) = (swim.changes(), log.clone());
        tokio::spawn(async move {
            while let Some(change) = changes.recv().await {
                own_log.write(change);
            }
        });
        let mut tasks = JoinSet::new();
        for to in (0..NODES).map(address) {
            tasks.spawn(send(node.clone(), to.clone(), log.clone()));
            for id in 0..2 {
                tasks.spawn(subscribe(node.clone(), to.clone(), id, log.clone()));
            }
        }
        Self { node, _swim: swim, _tasks: tasks }
    }
}

async fn send(node: ClusterTransport, to: Address, log: Log) {
    for n in 0..=u32::MAX {
        log.write((to.host(), COUNT.tell(&node, &to, &n), ECHO.call(&node, &to, &n).await));
        sleep(SECOND).await;
    }
}

async fn subscribe(node: ClusterTransport, to: Address, id: u8, log: Log) {
    loop {
        if let Ok(mut ticks) = TICKS.subscribe(&node, &to, &()).await {
            while let Some(tick) = ticks.recv().await {
                log.write(("tick", to.host(), id, tick));
            }
        }
        sleep(SECOND).await;
    }
}

fn run(quic: bool, seed: u64) -> Vec<String> {
    simulate(async || {
        let link = Link::new().delay(SECOND / 200).jitter(SECOND / 500).rate(1_250_000).loss(0.02);
        let simulation = Simulation::new(seed, link);
        simulation.network().record();
        let net = match quic {
            true => Net::Quic(simulation.clone()),
            false => Net::InProcess(InProcessNetwork::with_seed(seed)),
        };
        let log = Log { lines: Arc::default(), begin: Instant::now(), node: 0 };
        let start = |node| Member::start(&net, Log { node, ..log.clone() });
        let mut members: Vec<_> = (0..NODES).map(start).collect();
        sleep(2 * SECOND).await;
        net.partition(true);
        sleep(4 * SECOND).await;
        net.partition(false);
        if quic {
            simulation.pause(&address(2), SECOND);
        }
        sleep(3 * SECOND).await;
        net.kill(&address(3));
        members[3] = start(3);
        sleep(3 * SECOND).await;
        log.write(members[4].node.shutdown(SECOND).await);
        members.truncate(NODES - 1);
        sleep(SECOND).await;
        members.iter().for_each(|member| log.write(member.node.peers()));
        drop(members);
        sleep(SECOND).await;
        simulation.network().trace().iter().for_each(|packet| log.write(packet));
        log.lines.lock().unwrap().clone()
    })
}

fn digest(lines: &[String]) -> String {
    let mut hasher = DefaultHasher::new();
    lines.hash(&mut hasher);
    format!("digest {:016x}", hasher.finish())
}

/// Runs a seed three times here and once in another process, and then another seed.
fn repeats(quic: bool) {
    let seed = only().unwrap_or(7);
    let first = run(quic, seed);
    println!("seed {seed}: {} lines, {}", first.len(), digest(&first));
    for word in ["PeerDown", "PeerRestarted", "DialFailed", "Replaced", "told", "tick", "Err("] {
        assert!(first.iter().any(|line| line.contains(word)), "no {word}");
    }
    for again in [run(quic, seed), run(quic, seed)] {
        first.iter().zip(&again).for_each(|(first, again)| assert_eq!(first, again));
        assert_eq!(first.len(), again.len());
    }
    let output = child("repeat::print_digest").env("QUIC", quic.to_string()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(&digest(&first)), "{output:?}");

    // Incarnations would differ even if nothing else did.
    let told =
        |lines: Vec<String>| Vec::from_iter(lines.into_iter().filter(|l| l.contains("told")));
    assert!(told(first) != told(run(quic, seed ^ 1)), "another seed gives the same run");
}

#[test]
fn over_quic() {
    repeats(true);
}

#[test]
fn in_process() {
    repeats(false);
}

#[test]
#[ignore = "a part of the other tests"]
fn print_digest() {
    let quic = std::env::var("QUIC").is_ok_and(|quic| quic == "true");
    println!("{}", digest(&run(quic, only().unwrap_or(7))));
}
