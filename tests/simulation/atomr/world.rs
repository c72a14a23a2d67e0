//! [`World`]: processes on numbered hosts of a simulated network, and the checks that must hold at every moment.
//!
//! Each process has its number as its only role, so an event says which process it is about.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Index;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use atomr_cluster::{
    ClusterDaemonHandle, ClusterEventBus, DaemonConfig, DaemonSnapshot, Member, MemberStatus,
    SubscriptionHandle, spawn_daemon,
};
use atomr_core::actor::{ActorSystem, Address as AtomrAddress};
use cluster_quic::atomr::{Cluster, ClusterBuilder, Removal, down_lost_members, join_through};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Address, ClusterTransport, Config, ConfigBuilder, RecordingSink};
use futures_util::FutureExt;
use kit::Random;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::log::{Log, about};
use super::secs;

/// How often the checks run.
const STEP: Duration = Duration::from_millis(200);

/// What a process uses for its membership.
#[derive(Clone, Copy)]
pub(super) enum Recipe {
    Cluster(fn(ClusterBuilder) -> ClusterBuilder),
    /// atomr's daemon with `join_through`, and `down_lost_members`.
    Daemon,
}

pub(super) const CLUSTER: Recipe = Recipe::Cluster(|builder| builder);

enum Engine {
    Cluster(Cluster),
    Daemon(Arc<ClusterDaemonHandle>),
}

pub(super) struct Process {
    pub(super) host: usize,
    pub(super) node: ClusterTransport,
    pub(super) system: ActorSystem,
    pub(super) sink: Arc<RecordingSink>,
    pub(super) tasks: JoinSet<()>,
    /// When it crashed or shut down.
    pub(super) ended: Option<Instant>,
    /// When its shutdown has returned, or it has crashed.
    gone: Option<Instant>,
    /// The end of its last suspend.
    wakes: Option<Instant>,
    engine: Option<Engine>,
    log: Arc<Mutex<Log>>,
    /// How many of its events have been checked.
    checked: usize,
    _subscription: SubscriptionHandle,
}

impl Process {
    pub(super) fn cluster(&self) -> &Cluster {
        let Some(Engine::Cluster(cluster)) = &self.engine else { panic!("runs no Cluster") };
        cluster
    }

    pub(super) fn daemon(&self) -> &Arc<ClusterDaemonHandle> {
        let Some(Engine::Daemon(daemon)) = &self.engine else { panic!("runs no daemon") };
        daemon
    }

    pub(super) fn is_alive_at(&self, at: Instant) -> bool {
        self.gone.is_none_or(|gone| at <= gone)
    }

    pub(super) fn address(&self) -> AtomrAddress {
        self.node.address().into()
    }

    pub(super) fn snapshot(&self) -> DaemonSnapshot {
        match &self.engine {
            Some(Engine::Cluster(cluster)) => cluster.snapshot(),
            Some(Engine::Daemon(daemon)) => daemon.snapshot(),
            None => DaemonSnapshot::default(),
        }
    }

    /// The processes that it lists, in any status.
    pub(super) fn list(&self) -> BTreeSet<usize> {
        self.snapshot().state.members.iter().map(number).collect()
    }

    pub(super) fn oldest(&self) -> Option<usize> {
        Member::oldest(&self.snapshot().state.members).map(number)
    }

    pub(super) fn is_oldest(&self) -> bool {
        matches!(&self.engine, Some(Engine::Cluster(cluster)) if cluster.is_oldest())
    }

    pub(super) fn removal(&self) -> Option<Removal> {
        match &self.engine {
            Some(Engine::Cluster(cluster)) => {
                tokio::task::unconstrained(cluster.removed()).now_or_never()
            }
            _ => None,
        }
    }

    /// Why it has not joined.
    pub(super) async fn waits_for(&self) -> String {
        self.cluster().joined_within(Duration::ZERO).await.unwrap_err().to_string()
    }

    /// The names of the events that it has published about `process`.
    pub(super) fn events_about(&self, process: usize) -> Vec<&'static str> {
        self.timed_events_about(process).into_iter().map(|(_, name)| name).collect()
    }

    /// When it published the removal of `process`.
    pub(super) fn removed(&self, process: usize) -> Option<Instant> {
        let events = self.timed_events_about(process);
        events.into_iter().find(|(_, name)| *name == "removed").map(|(at, _)| at)
    }

    fn timed_events_about(&self, process: usize) -> Vec<(Instant, &'static str)> {
        let log = self.log.lock().unwrap();
        let events = log.events.iter().filter_map(|(at, event)| Some((*at, about(event)?)));
        events.filter(|(_, it)| number(it.1) == process).map(|(at, it)| (at, it.0)).collect()
    }
}

fn number(member: &Member) -> usize {
    member.roles[0].parse().unwrap()
}

pub(super) fn host_name(host: usize) -> String {
    format!("host-{host:02}")
}

pub(super) fn address(host: usize) -> Address {
    Address::new("sys", host_name(host), 1).unwrap()
}

/// A DNS name for many hosts.
const POOL: &str = "pool";

fn ips(hosts: &[usize]) -> Vec<IpAddr> {
    hosts.iter().map(|host| IpAddr::from([198, 18, 0, *host as u8 + 1])).collect()
}

pub(super) struct World {
    pub(super) simulation: Simulation,
    pub(super) random: Random,
    pub(super) processes: Vec<Process>,
    pub(super) seeds: Vec<String>,
    /// Daemons cannot keep the promises of `Cluster`.
    pub(super) checks_daemons: bool,
    /// The incarnation of the next process, if not a later one than all before.
    pub(super) next_incarnation: Option<u64>,
    /// The time for `down_lost_members`.
    pub(super) down_after: Duration,
    /// Changes the settings of each further node.
    pub(super) configure: fn(ConfigBuilder) -> ConfigBuilder,
    /// Runs on each node before it joins.
    pub(super) prepare: fn(&ClusterTransport),
    /// Restarts each process with this recipe, 2 s after its removal.
    pub(super) supervisor: Option<Recipe>,
    /// Whether the scenario has left what the manual guarantees, so that two processes may be the oldest.
    pub(super) is_beyond_limit: bool,
    restarts: Vec<(Instant, usize)>,
    has_had_daemons: bool,
    begin: Instant,
}

impl Index<usize> for World {
    type Output = Process;

    fn index(&self, process: usize) -> &Process {
        &self.processes[process]
    }
}

impl World {
    pub(super) fn new(seed: u64, seed_hosts: &[usize]) -> Self {
        Self::on(seed, Link::new(), seed_hosts)
    }

    pub(super) fn on(seed: u64, link: Link, seed_hosts: &[usize]) -> Self {
        Self {
            simulation: Simulation::new(seed, link),
            random: Random::new(seed),
            processes: Vec::new(),
            seeds: seed_hosts.iter().map(|host| format!("{}:1", host_name(*host))).collect(),
            checks_daemons: false,
            next_incarnation: None,
            down_after: secs(60),
            configure: |config| config,
            prepare: |_| {},
            supervisor: None,
            is_beyond_limit: false,
            restarts: Vec::new(),
            has_had_daemons: false,
            begin: Instant::now(),
        }
    }

    /// A cluster of the processes `0..size`, each on the host of its number. The first two are the seeds.
    pub(super) async fn formed(seed: u64, size: usize, recipe: Recipe) -> Self {
        Self::new(seed, &[0, 1]).form(size, recipe).await
    }

    /// Starts the processes `0..size` in order, each when the one before has joined.
    pub(super) async fn form(mut self, size: usize, recipe: Recipe) -> Self {
        for host in 0..size {
            self.start(host, recipe).await;
            self.settle(secs(40)).await;
        }
        self.run(secs(10)).await;
        self
    }

    /// Its only seed is [`POOL`], with a record for each of the hosts `0..hosts`.
    pub(super) fn with_one_name(seed: u64, hosts: usize) -> Self {
        let mut world = Self::new(seed, &[]);
        world.register(hosts);
        world.seed_by_name(&Vec::from_iter(0..hosts));
        world
    }

    /// Gives the hosts `0..hosts` their [`ips`]. The simulation applies faults only to addresses that it knows.
    pub(super) fn register(&self, hosts: usize) {
        self.register_from(0, hosts);
    }

    pub(super) fn register_from(&self, first: usize, hosts: usize) {
        for host in first..hosts {
            let config = Config::builder("sys").build().unwrap();
            self.simulation
                .crash(self.simulation.start(config, &host_name(host)).unwrap().address());
        }
    }

    pub(super) fn seed_by_name(&mut self, hosts: &[usize]) {
        self.seeds = vec![format!("{POOL}:1")];
        self.simulation.set_records(POOL, Some(ips(hosts)));
    }

    /// Makes the resolver of `host` return only these hosts for [`POOL`], or all again.
    pub(super) fn set_answer(&self, host: usize, answer: Option<&[usize]>) {
        self.simulation.set_records_for(&host_name(host), POOL, answer.map(|it| Some(ips(it))));
    }

    /// Needs hosts that have their [`ips`].
    pub(super) fn bytes_sent(&self, from: usize, to: usize) -> u64 {
        let (network, ips) = (self.simulation.network(), ips(&[from, to]));
        network.counts(network.pipe_between((ips[0], 1).into(), (ips[1], 1).into())).bytes
    }

    pub(super) fn on_host(&self, host: usize) -> Option<usize> {
        self.running().into_iter().find(|process| self[*process].host == host)
    }

    /// Stops the membership and the network of a process.
    pub(super) fn suspend(&mut self, process: usize, time: Duration) {
        let process = &mut self.processes[process];
        process.wakes = process.wakes.max(Some(Instant::now() + time + STEP));
        process.cluster().suspend(time);
        self.simulation.pause(process.node.address(), time);
    }

    /// Starts a process after a random part of a second, and returns its number.
    pub(super) async fn start(&mut self, host: usize, recipe: Recipe) -> usize {
        let delay = self.random.millis(0, 999);
        self.run(delay).await;
        self.start_now(host, recipe).await
    }

    pub(super) async fn start_now(&mut self, host: usize, recipe: Recipe) -> usize {
        let number = self.processes.len();
        let mut config = (self.configure)(Config::builder("sys"));
        if let Some(incarnation) = self.next_incarnation.take() {
            config = config.incarnation(incarnation);
        }
        let node = self.simulation.start(config.build().unwrap(), &host_name(host)).unwrap();
        (self.prepare)(&node);
        let (bus, log) = (ClusterEventBus::new(), Arc::<Mutex<Log>>::default());
        let recorded = Arc::clone(&log);
        let subscription = bus.subscribe(move |event| recorded.lock().unwrap().record(event));
        let roles = vec![number.to_string()];
        let sink = RecordingSink::new();
        let mut tasks = JoinSet::new();
        let system = ActorSystem::create("sys", Default::default()).await.unwrap();
        let engine = match recipe {
            Recipe::Cluster(configure) => {
                let builder = Cluster::builder(&system, &node).roles(roles).events(bus);
                Engine::Cluster(
                    configure(builder.sink(Arc::clone(&sink))).join(&self.seeds).unwrap(),
                )
            }
            Recipe::Daemon => {
                self.has_had_daemons = true;
                let own = AtomrAddress::from(node.address());
                let daemon = Arc::new(spawn_daemon(
                    own.clone(),
                    Arc::new(node.clone()),
                    bus,
                    DaemonConfig::default(),
                ));
                node.start(daemon.gossip_inbox(), Arc::clone(&sink)).unwrap();
                down_lost_members(&node, &daemon, self.down_after);
                let seed = self.members().into_iter().chain(self.running()).next();
                match seed.map(|seed| self[seed].address()) {
                    Some(seed) => {
                        let (node, daemon) = (node.clone(), Arc::clone(&daemon));
                        tasks.spawn(async move {
                            let _ = join_through(&node, &daemon, roles, &seed, secs(30)).await;
                        });
                    }
                    None => daemon.join(Member::new(own, roles)),
                }
                Engine::Daemon(daemon)
            }
        };
        self.processes.push(Process {
            host,
            node,
            system,
            sink,
            tasks,
            ended: None,
            gone: None,
            wakes: None,
            engine: Some(engine),
            log,
            checked: 0,
            _subscription: subscription,
        });
        number
    }

    pub(super) fn crash(&mut self, process: usize) {
        self.simulation.crash(self[process].node.address());
        self.forget(process);
    }

    pub(super) async fn shut_down(&mut self, process: usize) {
        self.processes[process].ended = Some(Instant::now());
        self[process].node.shutdown(secs(1)).await;
        self.forget(process);
    }

    /// Drops its `Cluster`.
    pub(super) fn forget(&mut self, process: usize) {
        let process = &mut self.processes[process];
        process.ended.get_or_insert(Instant::now());
        process.gone.get_or_insert(Instant::now());
        process.engine = None;
        process.tasks.abort_all();
    }

    /// Breaks or heals all links between two sets of hosts.
    pub(super) fn set_partition(&self, side: &[usize], other: &[usize], is_broken: bool) {
        for (a, b) in side.iter().flat_map(|a| other.iter().map(|b| (address(*a), address(*b)))) {
            if is_broken { self.simulation.partition(&a, &b) } else { self.simulation.heal(&a, &b) }
        }
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.processes.len()).filter(|process| self[*process].ended.is_none()).collect()
    }

    /// The running processes that count themselves members.
    pub(super) fn members(&self) -> Vec<usize> {
        self.running().into_iter().filter(|it| self[*it].list().contains(it)).collect()
    }

    /// Whether each of `processes` lists exactly those, as up and reachable.
    pub(super) fn agree(&self, processes: &[usize]) -> bool {
        processes.iter().all(|process| {
            let state = self[*process].snapshot().state;
            state.members.iter().all(|member| member.status == MemberStatus::Up)
                && state.unreachable_addresses().is_empty()
                && self[*process].list() == processes.iter().copied().collect()
        })
    }

    /// Waits until all running processes are members and agree.
    pub(super) async fn settle(&mut self, limit: Duration) {
        self.until(limit, |world| world.agree(&world.running())).await;
    }

    pub(super) async fn until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + limit;
        while !condition(self) {
            assert!(Instant::now() < deadline, "not within {limit:?}\n{}", self.describe());
            self.run(STEP.min(deadline - Instant::now())).await;
        }
    }

    /// Lets time pass, and checks the processes meanwhile.
    pub(super) async fn run(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            sleep(STEP.min(end - Instant::now())).await;
            // An event and its snapshot may be a task apart.
            tokio::task::yield_now().await;
            if let Err(violation) = self.check() {
                panic!("{violation}\n{}", self.describe());
            }
            if let Some(recipe) = self.supervisor {
                self.supervise(recipe).await;
            }
        }
    }

    async fn supervise(&mut self, recipe: Recipe) {
        for process in self.running() {
            if self[process].removal().is_some() {
                self.crash(process);
                self.restarts.push((Instant::now() + secs(2), self[process].host));
            }
        }
        for (_, host) in
            Vec::from_iter(self.restarts.extract_if(.., |(at, _)| *at <= Instant::now()))
        {
            self.start_now(host, recipe).await;
        }
    }

    fn check(&mut self) -> Result<(), String> {
        if self.has_had_daemons && !self.checks_daemons {
            return Ok(());
        }
        let running = self.running();
        for &process in &running {
            self.check_new_events(process)?;
        }
        let oldest = Vec::from_iter(running.iter().filter(|it| self[**it].is_oldest()));
        if oldest.len() > 1 && !self.is_beyond_limit {
            return Err(format!("{oldest:?} are all the oldest"));
        }
        Ok(())
    }

    fn check_new_events(&mut self, process: usize) -> Result<(), String> {
        let log = Arc::clone(&self[process].log);
        let events = log.lock().unwrap().events[self[process].checked..].to_vec();
        self.processes[process].checked += events.len();
        for (at, (name, member)) in events.iter().filter_map(|(at, it)| Some((at, about(it)?))) {
            if name != "removed" {
                continue;
            }
            let subject = number(member);
            let ends = [self[subject].ended, self[subject].removed(subject)];
            let cannot_know = self.is_beyond_limit
                || self[subject].events_about(subject).is_empty()
                || self[subject].wakes.is_some_and(|wakes| *at <= wakes);
            if !cannot_know && !ends.iter().flatten().any(|end| end <= at) {
                return Err(format!(
                    "{process} has removed {subject}, which still counts itself a member"
                ));
            }
        }
        let log = log.lock().unwrap();
        if let Some(misfit) = &log.misfit {
            return Err(format!("the events of {process} do not match: {misfit}"));
        }
        if !log.matches(&self[process].snapshot()) {
            return Err(format!("the events of {process} do not match its snapshot"));
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> String {
        let time = |at: Instant| format!("{:.1} s", (at - self.begin).as_secs_f64());
        let mut text = format!("at {}:\n", time(Instant::now()));
        for (n, process) in self.processes.iter().enumerate() {
            let state = process.snapshot().state;
            let member = |it: &Member| {
                let mark = if state.reachability.is_reachable(&it.address) { "" } else { "?" };
                format!("{} {:?}{mark}", number(it), it.status)
            };
            text += &format!(
                "{n} on host {}: ended {:?}, removed {:?} {:?}, lists {}\n",
                process.host,
                process.ended.map(time),
                process.removed(n).map(time),
                process.removal(),
                Vec::from_iter(state.members.iter().map(member)).join(", "),
            );
        }
        text
    }
}
