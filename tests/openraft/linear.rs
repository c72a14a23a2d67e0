//! Clients read and write while nodes are cut off, killed and started again. What they see must be as if there was
//! one store that did one thing at a time: it must be *linearizable*. stateright checks that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::openraft_0_10::RaftTransport;
use cluster_quic::simulation::unstable::{Pipe, Random};
use openraft::{ReadPolicy, ServerState};
use stateright::semantics::register::{Register, RegisterOp, RegisterRet};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{LIMIT, RaftNode, config};
use crate::store::{Log, State, Write};
use crate::uplinks::Uplinks;

const NODES: u64 = 3;
const CLIENTS: u64 = 4;
/// How many keys are in use at a time.
const KEYS: u64 = 4;
/// How often a new key takes the place of the oldest. So each key has about 16 operations, because checking many at
/// once takes too long.
const KEY_EVERY: Duration = Duration::from_millis(500);
/// How many faults begin or end in each schedule.
const FAULTS: usize = 30;

/// The value of a key: the number of the write, or 0 if there was none.
type Value = u64;

async fn write(node: &RaftNode, key: u64, value: Value) -> bool {
    let write = Write { key: format!("key-{key}"), value: value.to_string() };
    node.raft.client_write(write).await.is_ok()
}

/// `None` if the read has failed.
async fn read(node: &RaftNode, key: u64) -> Option<Value> {
    node.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.ok()?;
    let found = node.state.read(&format!("key-{key}")).pop();
    Some(found.map_or(0, |(_, value)| value.parse().unwrap()))
}

/// What a client did with a key.
struct Operation {
    key: u64,
    /// Stands for the client. After a write without an answer the client has another number, because the write may
    /// still happen.
    thread: u64,
    what: RegisterOp<Value>,
    /// When it began, and when it ended and how. These count the events of all clients.
    begun: usize,
    ended: Option<(usize, RegisterRet<Value>)>,
}

#[derive(Default)]
struct History {
    operations: Vec<Operation>,
    events: usize,
}

impl History {
    fn begin(&mut self, key: u64, thread: u64, what: RegisterOp<Value>) -> usize {
        self.events += 1;
        self.operations.push(Operation { key, thread, what, begun: self.events, ended: None });
        self.operations.len() - 1
    }

    fn end(&mut self, operation: usize, answer: RegisterRet<Value>) {
        self.events += 1;
        self.operations[operation].ended = Some((self.events, answer));
    }

    /// Each key may be checked for itself, because a store is linearizable if each of its keys is.
    fn check(&self, key: u64) -> bool {
        let mut events = BTreeMap::new();
        for operation in self.operations.iter().filter(|operation| operation.key == key) {
            let Operation { thread, what, begun, ended, .. } = operation;
            // A read without an answer says nothing.
            if ended.is_some() || !matches!(what, RegisterOp::Read) {
                events.insert(begun, (thread, Ok(what)));
            }
            if let Some((at, answer)) = ended {
                events.insert(at, (thread, Err(answer)));
            }
        }
        let mut tester = LinearizabilityTester::new(Register(0));
        for (thread, event) in events.into_values() {
            match event {
                Ok(begun) => tester.on_invoke(*thread, begun.clone()).unwrap(),
                Err(answer) => tester.on_return(*thread, answer.clone()).unwrap(),
            };
        }
        tester.is_consistent()
    }
}

/// The nodes that run, and what the clients did.
struct Shared {
    nodes: Mutex<BTreeMap<u64, Arc<RaftNode>>>,
    history: Mutex<History>,
}

impl Shared {
    /// A node that takes itself for the leader.
    fn leader(&self, random: &mut Random) -> Option<Arc<RaftNode>> {
        let nodes = self.nodes.lock().unwrap();
        let leaders: Vec<_> =
            nodes.values().filter(|node| node.metrics().state == ServerState::Leader).collect();
        let chosen = (random.chance() * leaders.len() as f64) as usize;
        leaders.get(chosen).map(|node| (*node).clone())
    }

    /// Reads and writes keys until the test ends.
    async fn client(self: Arc<Self>, mut thread: u64, mut random: Random) {
        let begin = Instant::now();
        for number in 1..=u64::MAX {
            sleep(Duration::from_millis((random.chance() * 200.0) as u64)).await;
            let Some(leader) = self.leader(&mut random) else { continue };
            let newest = KEYS + (begin.elapsed().as_millis() / KEY_EVERY.as_millis()) as u64;
            let key = newest - (random.chance() * KEYS as f64) as u64;
            let begin = |what| self.history.lock().unwrap().begin(key, thread, what);
            let end = |operation, answer| self.history.lock().unwrap().end(operation, answer);
            if random.chance() < 0.5 {
                let value = thread * 1_000_000 + number;
                let operation = begin(RegisterOp::Write(value));
                match timeout(Duration::from_secs(1), write(&leader, key, value)).await {
                    Ok(true) => end(operation, RegisterRet::WriteOk),
                    _ => thread += CLIENTS,
                }
            } else {
                let operation = begin(RegisterOp::Read);
                if let Ok(Some(value)) = timeout(Duration::from_secs(1), read(&leader, key)).await {
                    end(operation, RegisterRet::ReadOk(value));
                }
            }
        }
    }
}

/// Cuts off, kills and starts nodes at random.
async fn schedule(seed: u64) -> History {
    let world = Uplinks::new();
    let mut random = Random::new(seed);
    let shared = Arc::new(Shared { nodes: Mutex::default(), history: Mutex::default() });
    let logs: BTreeMap<u64, Log> = (1..=NODES).map(|id| (id, Log::default())).collect();
    // A node that starts again has its log, and makes its state from that.
    let start = async |id: u64| {
        let transport = world.node(id, Pipe::default());
        let (network, log) = (RaftTransport::new(&transport), logs[&id].clone());
        let node =
            Arc::new(RaftNode::with(id, transport, network, config(), log, State::default()).await);
        shared.nodes.lock().unwrap().insert(id, Arc::clone(&node));
        node
    };
    let mut nodes = BTreeMap::from([(1, start(1).await), (2, start(2).await), (3, start(3).await)]);
    let members = BTreeMap::from_iter(nodes.values().map(|node| node.member()));
    nodes[&1].raft.initialize(members).await.unwrap();
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let random = Random::new(seed * 1000 + client);
        clients.spawn(Arc::clone(&shared).client(client, random));
    }

    let mut cut = BTreeSet::new();
    for _ in 0..FAULTS {
        sleep(Duration::from_millis((random.chance() * 1500.0) as u64)).await;
        let id = 1 + (random.chance() * NODES as f64) as u64;
        if cut.remove(&id) {
            world.cut(id, false);
            continue;
        }
        match nodes.remove(&id) {
            None => drop(nodes.insert(id, start(id).await)),
            Some(node) if random.chance() < 0.5 => {
                world.cut(id, true);
                cut.insert(id);
                nodes.insert(id, node);
            }
            Some(node) => {
                shared.nodes.lock().unwrap().remove(&id);
                world.cut(id, true);
                node.kill().await;
            }
        }
    }
    for id in 1..=NODES {
        match nodes.contains_key(&id) {
            true => world.cut(id, false),
            false => drop(nodes.insert(id, start(id).await)),
        }
    }
    let elected = async {
        while shared.leader(&mut random).is_none() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(LIMIT, elected).await.expect("a leader at the end");
    sleep(Duration::from_secs(2)).await;
    clients.shutdown().await;
    std::mem::take(&mut *shared.history.lock().unwrap())
}

#[tokio::test(start_paused = true)]
async fn the_store_is_linearizable_in_random_schedules() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match number("CLUSTER_QUIC_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("CLUSTER_QUIC_SEEDS").unwrap_or(5),
    };
    for seed in seeds {
        let history = schedule(seed).await;
        let done = history.operations.iter().filter(|operation| operation.ended.is_some()).count();
        println!("seed {seed}: {done} operations of {}", history.operations.len());
        assert!(done > 50, "seed {seed}: only {done} operations succeeded");
        let keys: BTreeSet<_> = history.operations.iter().map(|operation| operation.key).collect();
        for key in keys {
            assert!(history.check(key), "seed {seed}: key {key} is not linearizable");
        }
    }
}
