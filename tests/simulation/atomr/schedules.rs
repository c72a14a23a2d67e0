//! Random schedules of joins, leaves, crashes, crash loops, rollouts, wrong clocks, pauses, suspends, partitions and partial DNS
//! answers, beside a backlog of tells a [workload](super::workload) of actors, and [entities](super::accounts). Those have stalls under
//! load, hooks that hang, and a slow store. Two clients send to them too, one of which is cut off at times.
//!
//! [`World`] checks removals, events and that no two processes are the oldest.
//! A supervisor restarts each process that is removed. Half of the schedules spare a
//! majority of the hosts and the links between them. The others spare nothing, so the whole cluster may end and be founded again.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use cluster_quic::atomr::Removal;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, RemoteTell};
use kit::{Random, seeds};
use tokio::time::Instant;

use super::accounts::ledger;
use super::world::{CLUSTER, Recipe, World, address};
use super::{accounts, clients, secs, workload};

const SEED_HOSTS: [usize; 3] = [0, 1, 2];
const STEP: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
enum Action {
    Start(usize),
    /// The next process on this host has its clock set back.
    SetClockBack(usize),
    Leave(usize),
    Crash(usize),
    Pause(usize, Duration),
    Suspend(usize, Duration),
    /// The resolver of this host returns only these seeds, or all again.
    Answer(usize, Option<Vec<usize>>),
    /// Drops the packets from the first host of each pair to the second.
    Break(Vec<(usize, usize)>),
    Heal(Vec<(usize, usize)>),
    /// Notes that these hosts are the ones that are cut off, for this time.
    Disturb(Vec<usize>, Duration),
    /// The store takes so long for each load.
    SetLoadTime(Duration),
    HangStart,
    HangPostStop,
    StallHotAccount,
    /// Breaks or heals the links between the second client and these hosts.
    CutClient(Vec<usize>, bool),
}

#[derive(Debug)]
struct Schedule {
    hosts: usize,
    /// The hosts that run from the start.
    first: usize,
    /// The hosts `0..spared` have no faults, and neither have the links between them.
    spared: usize,
    /// Whether the seeds are the records of one name.
    has_one_name: bool,
    link: Link,
    /// The first host floods the second with tells, on a slow link.
    backlog: (usize, usize),
    actions: Vec<(Duration, Action)>,
}

impl Schedule {
    fn new(seed: u64) -> Self {
        let random = &mut Random::new(!seed);
        // Small clusters have the closest votes, and take the least time.
        let most = random.pick(&[3, 5, 5, 7, 7, 7, 12, 12, 12, 30]);
        let hosts = random.between(2, most) as usize;
        let spared = if hosts > 2 && random.chance(0.5) { hosts / 2 + 1 } else { 0 };
        let first = random.between(spared.max(2) as u64, hosts as u64) as usize;
        let link = Link::new().delay(random.millis(1, 50)).loss(random.pick(&[0.0, 0.0, 0.01]));
        let backlog = random.pair(first);
        let has_one_name = random.chance(0.3);
        let mut schedule =
            Self { hosts, first, spared, has_one_name, link, backlog, actions: Vec::new() };
        let span = random.pick(&[5_000, 30_000, 60_000]);
        for host in first..hosts {
            schedule.actions.push((random.millis(0, span), Action::Start(host)));
        }
        for _ in 0..random.between(1, 8) {
            let at = random.millis(0, span);
            schedule.add_fault(random, at);
        }
        for _ in 0..random.between(0, 4) {
            let at = random.millis(0, span);
            schedule.add_stress(random, at);
        }
        schedule.actions.sort_by_key(|(at, _)| *at);
        schedule
    }

    fn add_stress(&mut self, random: &mut Random, at: Duration) {
        let action = match random.below(5) {
            0 => {
                self.actions
                    .push((at + random.millis(1_000, 20_000), Action::SetLoadTime(Duration::ZERO)));
                Action::SetLoadTime(random.millis(100, 1_500))
            }
            1 => Action::HangStart,
            2 => Action::HangPostStop,
            3 => Action::StallHotAccount,
            _ => {
                let hosts = Vec::from_iter((0..self.hosts).filter(|_| random.chance(0.7)));
                self.actions.push((
                    at + random.millis(1_000, 45_000),
                    Action::CutClient(hosts.clone(), false),
                ));
                Action::CutClient(hosts, true)
            }
        };
        self.actions.push((at, action));
    }

    fn add_fault(&mut self, random: &mut Random, at: Duration) {
        // The first host is the oldest member and the lowest seed.
        let choices = if random.chance(0.3) { 1 } else { self.hosts - self.spared };
        let victim = self.spared + random.below(choices);
        // Most faults last about as long as the lease, or as the time until a removal. Some outlast a restart too.
        let (shortest, longest) =
            random.pick(&[(0, 5_000), (15_000, 30_000), (5_000, 45_000), (40_000, 100_000)]);
        let lasts = random.millis(shortest, longest);
        match random.below(11) {
            kind @ (0 | 1) => {
                let action = if kind == 0 { Action::Leave(victim) } else { Action::Crash(victim) };
                self.actions.push((at, action));
                if random.chance(0.2) {
                    self.actions.push((at, Action::SetClockBack(victim)));
                }
                // Without its seeds, a cluster can neither be joined nor founded.
                if SEED_HOSTS.contains(&victim) || random.chance(0.7) {
                    self.actions.push((at + lasts, Action::Start(victim)));
                }
            }
            kind @ (2 | 7) => {
                let stop = if kind == 2 { Action::Pause } else { Action::Suspend };
                self.actions.push((at, stop(victim, lasts)));
                self.actions.push((at + lasts, Action::Heal(Vec::new())));
            }
            // A crash loop, or short-lived members.
            8 => {
                let life = random.millis(1_000, 10_000);
                for round in 0..=(lasts.as_millis() / (life + secs(2)).as_millis()) as u32 {
                    let at = at + (life + secs(2)) * round;
                    self.actions.extend([
                        (at, Action::Crash(victim)),
                        (at + secs(2), Action::Start(victim)),
                    ]);
                }
            }
            // A rollout without `leave`.
            9 => {
                for (host, step) in (victim..self.hosts).take(5).zip(0..) {
                    let at = at + secs(5) * step;
                    self.actions
                        .extend([(at, Action::Crash(host)), (at + lasts / 4, Action::Start(host))]);
                }
            }
            10 => {
                let answer = Vec::from_iter(SEED_HOSTS.into_iter().filter(|_| random.chance(0.4)));
                self.actions.push((at, Action::Answer(victim, Some(answer))));
                self.actions.push((at + lasts.min(secs(30)), Action::Answer(victim, None)));
            }
            kind => {
                let size = random.unit();
                let is_inside =
                    |host: &usize| *host == victim || (*host >= self.spared && random.chance(size));
                let (inside, outside): (Vec<_>, Vec<_>) = (0..self.hosts).partition(is_inside);
                let share = if kind == 3 { random.unit() } else { 1.0 };
                let mut links = Vec::new();
                for (a, b) in inside.iter().flat_map(|a| outside.iter().map(move |b| (*a, *b))) {
                    match kind {
                        4 => links.push(if size < 0.5 { (a, b) } else { (b, a) }),
                        _ if random.chance(share) => links.extend([(a, b), (b, a)]),
                        _ => {}
                    }
                }
                self.actions.push((at, Action::Disturb(inside, lasts)));
                self.actions.push((at, Action::Break(links.clone())));
                self.actions.push((at + lasts, Action::Heal(links)));
            }
        }
    }
}

struct Run {
    world: World,
    recipe: Recipe,
    clients: Vec<ClusterTransport>,
    backlog: (usize, usize),
    /// When the supervisor starts a process on a host.
    restarts: Vec<(Instant, usize)>,
    /// The hosts that have had a fault, or whose links have.
    faulty: BTreeSet<usize>,
    /// The hosts that wait for their process to leave before they start the next.
    pending_starts: BTreeSet<usize>,
    leaving: BTreeSet<usize>,
    hosts: usize,
    /// The hosts whose process has started for another reason than a removal, and has yet to join.
    without_memory: BTreeSet<usize>,
    clocks_behind: BTreeSet<usize>,
    /// How many links are broken, and until when nodes may miss each other although none is.
    broken: usize,
    unsettled_until: Instant,
    /// For each host, the end of its last fault.
    calm_since: Vec<Instant>,
    /// How long a calm majority may have no oldest member.
    patience: Duration,
    /// When a process was last the oldest.
    had_oldest: Instant,
}

impl Run {
    async fn start(&mut self, host: usize) {
        if self.world.on_host(host).is_some() {
            self.pending_starts.insert(host);
            return;
        }
        if self.clocks_behind.remove(&host) {
            self.world.next_incarnation = Some(1_000_000 - self.world.processes.len() as u64);
        }
        let process = self.world.start_now(host, self.recipe).await;
        if matches!(self.recipe, Recipe::Cluster(_)) {
            workload::start(&mut self.world, process, self.hosts);
            let accounts = accounts::start(&mut self.world, process, secs(1));
            if host == 0 {
                accounts::keep_asking(&mut self.world, process, &accounts);
            }
        }
        if host == self.backlog.0 {
            let (node, to) = (self.world[process].node.clone(), address(self.backlog.1));
            self.world.processes[process].tasks.spawn(async move {
                loop {
                    let tell = RemoteTell::new("/user/backlog", "", vec![0; 16_000]);
                    if node.tell_when_ready(&to, tell).await.is_err() {
                        tokio::time::sleep(secs(1)).await;
                    }
                }
            });
        }
    }

    async fn apply(&mut self, action: &Action) {
        let simulation = self.world.simulation.clone();
        let (disturbed, time) = match action {
            Action::Start(host)
            | Action::Leave(host)
            | Action::Crash(host)
            | Action::Answer(host, _) => (vec![*host], Duration::ZERO),
            Action::Pause(host, time) | Action::Suspend(host, time) => (vec![*host], *time),
            Action::Disturb(hosts, time) => (hosts.clone(), *time),
            _ => Default::default(),
        };
        for host in disturbed {
            self.calm_since[host] = self.calm_since[host].max(Instant::now() + time);
        }
        match *action {
            Action::Disturb(..) => {}
            Action::SetLoadTime(time) => ledger(|ledger| ledger.store.set_query_time(time)),
            Action::HangStart => ledger(|ledger| ledger.start_hangs = true),
            Action::HangPostStop => ledger(|ledger| ledger.post_stop_hangs = true),
            Action::StallHotAccount => ledger(|ledger| ledger.stalls = true),
            Action::CutClient(ref hosts, is_cut) => {
                let client = self.clients[1].address();
                let set = if is_cut { Simulation::partition } else { Simulation::heal };
                hosts.iter().for_each(|host| set(&simulation, client, &address(*host)));
            }
            Action::Start(host) => {
                self.without_memory.insert(host);
                self.start(host).await;
            }
            Action::SetClockBack(host) => _ = self.clocks_behind.insert(host),
            Action::Answer(host, ref answer) => self.world.set_answer(host, answer.as_deref()),
            Action::Suspend(host, time) if matches!(self.recipe, Recipe::Cluster(_)) => {
                self.faulty.insert(host);
                self.unsettle(time);
                self.world.on_host(host).into_iter().for_each(|it| self.world.suspend(it, time));
            }
            Action::Leave(host) => {
                let Some(process) = self.world.on_host(host) else { return };
                self.leaving.insert(process);
                if matches!(self.recipe, Recipe::Daemon) {
                    return self.world[process].daemon().leave(self.world[process].address());
                }
                let cluster = self.world[process].cluster().clone();
                self.world.processes[process].tasks.spawn(async move { _ = cluster.leave().await });
            }
            Action::Crash(host) => {
                self.faulty.insert(host);
                self.world.on_host(host).into_iter().for_each(|process| self.world.crash(process));
            }
            Action::Pause(host, time) | Action::Suspend(host, time) => {
                self.unsettle(time);
                self.faulty.insert(host);
                simulation.pause(&address(host), time);
            }
            Action::Break(ref links) => {
                self.broken += links.len();
                for &(from, to) in links {
                    self.faulty.extend([from, to]);
                    simulation.partition_one_way(&address(from), &address(to));
                }
            }
            Action::Heal(ref links) => {
                self.broken -= links.len();
                self.unsettle(Duration::ZERO);
                links.iter().for_each(|(a, b)| simulation.heal(&address(*a), &address(*b)));
            }
        }
    }

    fn unsettle(&mut self, time: Duration) {
        self.unsettled_until = self.unsettled_until.max(Instant::now() + time + secs(5));
    }

    /// Notes the manual's limit: most seeds have no memory, and may be cut off from all members. Fails
    /// if most hosts and most seeds have been calm for a minute without an oldest member.
    fn check_oldest(&mut self) {
        let (world, now) = (&mut self.world, Instant::now());
        let members = world.members();
        let is_inside = |host: &usize| members.iter().any(|it| world[*it].host == *host);
        self.without_memory.retain(|host| !is_inside(host));
        let runs = |host: &usize| world.on_host(*host).is_some();
        let has_forgotten = |host: &usize| runs(host) && self.without_memory.contains(host);
        // On this network a seed that does not run is vacant, and counts as one without a memory.
        let may_found = SEED_HOSTS.iter().any(has_forgotten)
            && SEED_HOSTS.iter().filter(|it| has_forgotten(it) || !runs(it)).count() >= 2;
        let may_be_cut_off = self.broken > 0 || now < self.unsettled_until;
        world.is_beyond_limit |= may_found && !members.is_empty() && may_be_cut_off;
        if members.iter().any(|it| world[*it].is_oldest()) {
            self.had_oldest = now;
        }
        let is_calm = |host: &usize| {
            world.on_host(*host).is_some() && now >= self.calm_since[*host] + self.patience
        };
        let has_majority = 2 * (0..self.hosts).filter(is_calm).count() > self.hosts
            && SEED_HOSTS.into_iter().filter(is_calm).count() >= 2;
        assert!(
            !has_majority || now < self.had_oldest + self.patience,
            "no oldest\n{}",
            world.describe()
        );
    }

    /// Lets time pass, and supervises the processes.
    async fn run_until(&mut self, end: Instant, spared: usize) {
        while Instant::now() < end {
            self.world.run(STEP.min(end - Instant::now())).await;
            self.check_oldest();
            for process in self.world.running() {
                let Some(removal) = self.world[process].removal() else { continue };
                let host = self.world[process].host;
                if removal != Removal::Left && spared > 0 {
                    assert!(
                        host >= spared,
                        "{process} is of the majority\n{}",
                        self.world.describe()
                    );
                    assert!(
                        self.faulty.contains(&host),
                        "{process} had no fault\n{}",
                        self.world.describe()
                    );
                }
                // It ends as a process does that has noticed its removal, with or without a goodbye.
                if removal == Removal::Left || self.world.random.chance(0.5) {
                    self.world.shut_down(process).await;
                } else {
                    self.world.crash(process);
                }
                if removal == Removal::Left {
                    self.without_memory.insert(host);
                }
                if self.pending_starts.remove(&host) || !self.leaving.contains(&process) {
                    self.restarts.push((Instant::now() + self.world.random.millis(0, 3000), host));
                }
            }
            let due = Vec::from_iter(self.restarts.extract_if(.., |(at, _)| *at <= Instant::now()));
            for (_, host) in due {
                self.start(host).await;
            }
        }
    }
}

async fn run(seed: u64, recipe: Recipe) {
    let schedule = Schedule::new(seed);
    workload::reset();
    accounts::reset();
    let mut world = World::on(seed, schedule.link.clone(), &SEED_HOSTS);
    world.checks_daemons = true;
    world.register(schedule.hosts.max(SEED_HOSTS.len()));
    if schedule.has_one_name {
        world.seed_by_name(&SEED_HOSTS);
    }
    let (from, to) = schedule.backlog;
    world.simulation.set_link(&address(from), &address(to), schedule.link.clone().rate(50_000));
    let founding = if schedule.has_one_name { secs(35) } else { secs(0) };
    let mut run = Run {
        world,
        recipe,
        clients: Vec::new(),
        backlog: schedule.backlog,
        restarts: Vec::new(),
        faulty: BTreeSet::new(),
        pending_starts: BTreeSet::new(),
        leaving: BTreeSet::new(),
        hosts: schedule.hosts,
        without_memory: BTreeSet::new(),
        clocks_behind: BTreeSet::new(),
        broken: 0,
        unsettled_until: Instant::now(),
        calm_since: vec![Instant::now(); schedule.hosts],
        patience: founding + secs(60),
        had_oldest: Instant::now(),
    };
    for host in 0..schedule.first {
        run.start(host).await;
    }
    for number in 0..2 {
        let (node, client) = clients::client(&run.world, number);
        accounts::start_client(&client, number);
        run.clients.push(node);
    }
    run.world.settle(founding + secs(20)).await;
    run.had_oldest = Instant::now();

    let begin = Instant::now();
    for (at, action) in &schedule.actions {
        run.run_until(begin + *at, schedule.spared).await;
        run.apply(action).await;
    }
    // No fault begins after the last action.
    ledger(|ledger| {
        (ledger.start_hangs, ledger.post_stop_hangs, ledger.stalls) = Default::default()
    });
    workload::stop_sending();
    accounts::stop_sending();
    // A store that was slow stays unavailable until it has served the queries of that time. That excuses only the entities.
    let store_is_back = ledger(|ledger| ledger.store.idle_from());
    run.run_until(Instant::now() + founding + secs(60), schedule.spared).await;
    let (world, running) = (&run.world, run.world.running());
    assert!(world.agree(&running), "the members disagree\n{}", world.describe());
    let oldest = BTreeSet::from_iter(running.iter().map(|process| world[*process].oldest()));
    assert_eq!(oldest.len(), 1, "{}", world.describe());
    assert!(world[oldest.first().unwrap().unwrap()].cluster().is_oldest());
    run.run_until(store_is_back + secs(60), schedule.spared).await;
    accounts::check_hot_account(&run.world).await;
    workload::check(&mut run.world, schedule.spared).await;
    accounts::check(&run.world);
    accounts::check_all_are_served(&run.world).await;
}

#[test]
fn generated() {
    seeds::over_seeds(
        "atomr::schedules::generated",
        40,
        |seed| seeds::simulate(async || run(seed, CLUSTER).await),
        |seed| format!("{:?}\n", Schedule::new(seed)),
    );
}

/// Shows that the checks can fail.
#[test]
fn atomrs_daemon_fails_the_checks() {
    let result =
        catch_unwind(AssertUnwindSafe(|| seeds::simulate(async || run(0, Recipe::Daemon).await)));
    let message = result.unwrap_err().downcast::<String>().unwrap();
    assert!(message.contains("do not match"), "{message}");
}
