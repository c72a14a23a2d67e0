//! Entities with a fenced store, and a ledger of all that happens to them and their messages.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use cluster_quic::atomr::{
    ClusterClient, Entities, Entity, EntityKind, EntityRef, Instance, ReplyTo, StartFailure,
};
use cluster_quic::fuzz_support::decode_typed;
use cluster_quic::observability::DeadLetter;
use futures_util::future::join_all;
use kit::Random;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::puppets::{MS, Store};
use super::secs;
use super::world::World;

const ASK_TIMEOUT: Duration = secs(30);

/// The numbers of the senders that are no members begin here.
pub(super) const CLIENTS: usize = 1000;

/// The keys that have to run without a message.
const LISTED: [&str; 2] = ["listed 0", "listed 1"];

/// The key that clients [keep asking](keep_asking).
const HOT: &str = "hot";

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) messages: Vec<Fate>,
    pub(super) lives: Vec<Life>,
    /// What must hold within one cluster, and did not.
    violations: Vec<String>,
    /// The greatest fencing number for each path.
    fences: BTreeMap<String, u64>,
    /// The fencing number of the last handler for each path.
    writes: BTreeMap<String, u64>,
    /// The last message that each entity has taken from each sender.
    last: BTreeMap<(String, usize), usize>,
    is_over: bool,
    /// Each start loads from it.
    pub(super) store: Store,
    /// Whether the next of these hooks hangs.
    pub(super) start_hangs: bool,
    pub(super) post_stop_hangs: bool,
    /// Whether the next handler of the [hot account](keep_asking) stalls.
    pub(super) stalls: bool,
    /// Whether each of its clients has got a reply, with the time at which the client has begun.
    hot_clients: Vec<(Instant, bool)>,
    is_hot_over: bool,
    /// Of each process that was [started](start).
    references: BTreeMap<usize, Vec<EntityRef<Job>>>,
}

#[derive(Debug)]
pub(super) struct Fate {
    pub(super) sender: usize,
    pub(super) sent: Instant,
    /// When each handler has begun.
    pub(super) taken: Vec<Instant>,
    /// The process that has finished it, and when.
    pub(super) handled: Option<(usize, Instant)>,
    /// Whether a dead letter or an ask's error has reported it.
    pub(super) is_reported: bool,
    pub(super) is_unhandled: bool,
}

pub(super) struct Life {
    pub(super) path: String,
    pub(super) process: usize,
    pub(super) began: Instant,
    pub(super) has_run_hook: bool,
    /// `None` once the entity is dropped.
    pub(super) instance: Option<Instance<Account>>,
}

thread_local! {
    /// A seed runs on one thread.
    static LEDGER: RefCell<Ledger> = RefCell::default();
}

pub(super) fn ledger<T>(work: impl FnOnce(&mut Ledger) -> T) -> T {
    LEDGER.with_borrow_mut(work)
}

pub(super) fn reset() {
    drop(LEDGER.take());
}

pub(super) fn stop_sending() {
    ledger(|ledger| ledger.is_over = true);
}

#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) id: usize,
    pub(super) work: Duration,
    pub(super) stops: bool,
    /// The reply is the entity's process.
    pub(super) reply: Option<ReplyTo<usize>>,
}

impl Job {
    pub(super) fn new(sender: usize, work: Duration) -> Self {
        let (sent, taken) = (Instant::now(), Vec::new());
        let fate =
            Fate { sender, sent, taken, handled: None, is_reported: false, is_unhandled: false };
        let id = ledger(|ledger| {
            ledger.messages.push(fate);
            ledger.messages.len() - 1
        });
        Self { id, work, stops: false, reply: None }
    }

    /// Notes a failure in the ledger.
    pub(super) fn ask(self, to: &EntityRef<Self>) -> impl Future<Output = Option<usize>> + use<> {
        self.ask_within(to, ASK_TIMEOUT)
    }

    fn ask_within(
        self,
        to: &EntityRef<Self>,
        timeout: Duration,
    ) -> impl Future<Output = Option<usize>> + use<> {
        let id = self.id;
        let ask = to.ask(|reply| Self { reply: Some(reply), ..self }, timeout);
        async move { ask.await.inspect_err(|error| report(id, error.is_unhandled())).ok() }
    }
}

fn report(id: usize, is_unhandled: bool) {
    ledger(|ledger| {
        ledger.messages[id].is_reported = true;
        ledger.messages[id].is_unhandled |= is_unhandled;
    });
}

/// The CBOR in a letter for an actor or an entity, without the header and the mark that docs/wire.md specifies.
pub(super) fn typed_message<'a>(letter: &DeadLetter<'a>) -> &'a [u8] {
    match *letter.tell.payload {
        [0xfe, 0x48, _, high, low, ref rest @ ..] => {
            &rest[usize::from(u16::from_be_bytes([high, low])) + 1..]
        }
        _ => &letter.tell.payload[1..],
    }
}

/// Whether the letter is a message that an owner has failed to return. Its sender reports that too.
fn is_returned(letter: &DeadLetter<'_>) -> bool {
    matches!(letter.tell.payload, [0xfe, 0x48, flags, ..] if flags & 8 != 0)
}

pub(super) fn on_dead_letter(letter: &DeadLetter<'_>) {
    #[derive(Deserialize)]
    struct OnlyId {
        id: usize,
    }
    if letter.tell.manifest == std::any::type_name::<Job>() && !is_returned(letter) {
        let OnlyId { id } = decode_typed(typed_message(letter)).unwrap();
        report(id, letter.is_unhandled());
    }
}

pub(super) struct Account {
    path: String,
    process: usize,
    life: usize,
}

impl Account {
    pub(super) async fn start(
        instance: Instance<Self>,
        process: usize,
    ) -> Result<Self, StartFailure> {
        let (path, fence) = (instance.self_ref().path().to_owned(), instance.fence());
        instance.keep_alive(LISTED.contains(&instance.key()));
        let account = ledger(|ledger| {
            let live = ledger.lives.iter().filter(|life| life.path == path);
            if let Some(other) =
                live.filter_map(|life| life.instance.as_ref()).find(|it| it.has_lease())
            {
                ledger
                    .violations
                    .push(format!("{instance:?} starts on {process} beside {other:?}"));
            }
            let greatest = ledger.fences.entry(path.clone()).or_default();
            if std::mem::replace(greatest, fence.max(*greatest)) >= fence {
                ledger.violations.push(format!("the fencing number of {instance:?} has not grown"));
            }
            let (began, instance) = (Instant::now(), Some(instance));
            ledger.lives.push(Life {
                path: path.clone(),
                process,
                began,
                has_run_hook: false,
                instance,
            });
            Self { path, process, life: ledger.lives.len() - 1 }
        });
        if ledger(|ledger| std::mem::take(&mut ledger.start_hangs)) {
            pending::<()>().await;
        }
        ledger(|ledger| ledger.store.load(secs(1))).await?;
        Ok(account)
    }

    fn check_fence(&self, instance: &Instance<Self>) {
        ledger(|ledger| {
            if ledger.fences.get(&self.path).is_some_and(|latest| *latest != instance.fence()) {
                ledger
                    .violations
                    .push(format!("{instance:?} begins a handler after its successor has started"));
            }
        });
    }
}

impl Entity for Account {
    type Msg = Job;

    async fn handle(&mut self, instance: &Instance<Self>, job: Job) {
        self.check_fence(instance);
        ledger(|ledger| {
            ledger.writes.insert(self.path.clone(), instance.fence());
            let fate = &mut ledger.messages[job.id];
            fate.taken.push(Instant::now());
            if ledger.last.insert((self.path.clone(), fate.sender), job.id) > Some(job.id) {
                ledger.violations.push(format!("message {} to {instance:?} was overtaken", job.id));
            }
        });
        if instance.key() == HOT && ledger(|ledger| std::mem::take(&mut ledger.stalls)) {
            sleep(secs(3)).await;
        }
        if !job.work.is_zero() {
            sleep(job.work).await;
        }
        ledger(|ledger| ledger.messages[job.id].handled = Some((self.process, Instant::now())));
        job.reply.into_iter().for_each(|reply| reply.send(self.process));
        if job.stops {
            instance.stop();
        }
    }

    async fn post_stop(&mut self, instance: &Instance<Self>) {
        self.check_fence(instance);
        if ledger(|ledger| std::mem::take(&mut ledger.post_stop_hangs)) {
            pending::<()>().await;
        }
        sleep(Duration::from_millis(20)).await;
        ledger(|ledger| ledger.lives[self.life].has_run_hook = true);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        // A test's runtime drops its entities after the ledger was taken.
        drop(ledger(|ledger| ledger.lives.get_mut(self.life)?.instance.take()));
    }
}

pub(super) fn declare(world: &World, process: usize, kind: impl Into<EntityKind>) -> Entities<Job> {
    world[process].cluster().entities(kind, move |it| Account::start(it, process)).unwrap()
}

/// Lets a process host accounts and a singleton, and send to them at random, with pauses of up to `pause`.
pub(super) fn start(world: &mut World, process: usize, pause: Duration) -> Entities<Job> {
    let kind = EntityKind::new("account").idle_timeout(secs(3));
    let accounts =
        declare(world, process, kind.start_keys(async || Ok(LISTED.map(String::from).into())));
    let singleton =
        world[process].cluster().singleton("bank", move |it| Account::start(it, process));
    world.processes[process].tasks.spawn(send(process, &accounts, singleton.unwrap(), pause));
    accounts
}

/// Lets the client with this `number` send as a process does.
pub(super) fn start_client(client: &ClusterClient, number: usize) {
    let accounts = client.entities("account").unwrap();
    tokio::spawn(send(CLIENTS + number, &accounts, client.singleton("bank").unwrap(), secs(1)));
}

fn send(
    process: usize,
    accounts: &Entities<Job>,
    singleton: EntityRef<Job>,
    pause: Duration,
) -> impl Future<Output = ()> + use<> {
    let mut random = Random::new(!(process as u64));
    let mut all = Vec::from_iter((0..12).map(|key| accounts.get(key.to_string()).unwrap()));
    all.push(singleton);
    ledger(|ledger| ledger.references.insert(process, all.clone()));
    async move {
        while !ledger(|ledger| ledger.is_over) {
            let to = &all[random.below(all.len())];
            for _ in 0..random.pick(&[1, 1, 1, 4]) {
                let work = if random.chance(0.05) { pause * 2 } else { Duration::ZERO };
                let job = Job { stops: random.chance(0.05), ..Job::new(process, work) };
                match random.chance(0.3) {
                    true => drop(tokio::spawn(job.ask(to))),
                    false => to.tell(job),
                }
            }
            sleep(random.millis(1, pause.as_millis() as u64)).await;
        }
    }
}

/// Keeps one account 60 % busy, with clients that give up after a second and try once more.
pub(super) fn keep_asking(world: &mut World, process: usize, accounts: &Entities<Job>) {
    let hot = accounts.get(HOT).unwrap();
    world.processes[process].tasks.spawn(async move {
        while !ledger(|ledger| ledger.is_hot_over) {
            let (hot, began) = (hot.clone(), Instant::now());
            let ask = move || Job::new(process, 120 * MS).ask_within(&hot, secs(1));
            tokio::spawn(async move {
                let has_reply = ask().await.is_some() || ask().await.is_some();
                ledger(|ledger| ledger.hot_clients.push((began, has_reply)));
            });
            sleep(200 * MS).await;
        }
    });
}

/// The clients of the hot account that begin in the next 2 s all get a reply. There are no further ones.
pub(super) async fn check_hot_account(world: &World) {
    let from = Instant::now();
    sleep(secs(2)).await;
    ledger(|ledger| ledger.is_hot_over = true);
    sleep(secs(3)).await;
    let clients =
        ledger(|ledger| Vec::from_iter(ledger.hot_clients.extract_if(.., |it| it.0 >= from)));
    let is_served = !clients.is_empty() && clients.iter().all(|(_, has_reply)| *has_reply);
    assert!(is_served, "the hot account has not recovered: {clients:?}\n{}", world.describe());
}

/// Each message was handled at most once and in order, or else reported, and each key has had one instance at a time.
pub(super) fn check(world: &World) {
    ledger(|ledger| {
        for fate in &ledger.messages {
            assert!(fate.taken.len() <= usize::from(!fate.is_unhandled), "{fate:?}");
            // What a process that has ended has sent is lost with it.
            let is_settled = fate.handled.is_some()
                || fate.is_reported
                || (fate.sender < CLIENTS && world[fate.sender].ended.is_some());
            assert!(is_settled, "{:?} ago: {fate:?}\n{}", fate.sent.elapsed(), world.describe());
        }
        assert!(
            ledger.violations.is_empty() || world.is_beyond_limit,
            "{:#?}\n{}",
            ledger.violations,
            world.describe()
        );
        assert!(ledger.messages.iter().any(|fate| fate.handled.is_some()));
    });
}

/// Each key replies, and the store accepts its writes. Call this when all running processes are members, and no fault is left.
pub(super) async fn check_all_are_served(world: &World) {
    for key in LISTED {
        let runs = |life: &Life| {
            life.instance.as_ref().is_some_and(|it| it.key() == key && it.has_lease())
        };
        assert!(
            ledger(|ledger| ledger.lives.iter().any(runs)),
            "{key} does not run\n{}",
            world.describe()
        );
    }
    let clients =
        ledger(|ledger| Vec::from_iter(ledger.references.range(CLIENTS..).map(|(it, _)| *it)));
    for process in world.running().into_iter().chain(clients) {
        let all = ledger(|ledger| ledger.references[&process].clone());
        let replies =
            join_all(all.iter().map(|to| Job::new(process, Duration::ZERO).ask(to))).await;
        assert!(
            replies.iter().all(Option::is_some),
            "{process}: {replies:?}\n{}",
            world.describe()
        );
    }
    let (writes, fences) = ledger(|ledger| (ledger.writes.clone(), ledger.fences.clone()));
    for (path, fence) in writes {
        assert_eq!(fence, fences[&path], "the store refuses {path}\n{}", world.describe());
    }
}
