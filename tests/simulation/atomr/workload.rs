//! Actors that tell, ask, watch, keep senders, panic and stop while a schedule runs. Each message must be handled once or reported lost.

use std::cell::RefCell;
use std::time::Duration;

use atomr_core::prelude::{Actor, ActorRef, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{ActorHandle, RemoteActors, ReplyTo};
use cluster_quic::fuzz_support::decode_typed;
use kit::Random;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::actors::Watcher;
use super::secs;
use super::world::{World, address};

const ASK_TIMEOUT: Duration = secs(30);

/// A worker keeps the sender of one in so many messages, and panics on one in so many.
const KEEP_EVERY: usize = 3;
const PANIC_EVERY: usize = 10;

/// The first runs until the end, and the second stops and starts again and again.
const NAMES: [&str; 2] = ["steady", "flaky"];

#[derive(Default)]
struct Ledger {
    is_over: bool,
    messages: Vec<Fate>,
    watches: Vec<Watch>,
    /// The actors that run until the end.
    steady: Vec<ActorRef<Message>>,
}

#[derive(Debug, Default)]
struct Fate {
    sender: usize,
    /// The processes whose actors have finished it, and when.
    handled_by: Vec<(usize, Instant)>,
    has_panicked: bool,
    dead_letters: u32,
    /// Whether a dead letter or an ask's error has said that it was not handled.
    is_unhandled: bool,
    is_awaited: bool,
}

#[derive(Debug)]
struct Watch {
    watcher: usize,
    host: usize,
    is_steady: bool,
    terminations: u32,
}

thread_local! {
    /// A seed runs on one thread, and all its actors share this.
    static LEDGER: RefCell<Ledger> = RefCell::default();
}

fn ledger<T>(work: impl FnOnce(&mut Ledger) -> T) -> T {
    LEDGER.with_borrow_mut(work)
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Id(usize);

impl Id {
    fn new(sender: usize) -> Self {
        ledger(|ledger| {
            ledger.messages.push(Fate { sender, ..Fate::default() });
            Self(ledger.messages.len() - 1)
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Message {
    id: Id,
    /// The reply is this number.
    ask: Option<(usize, ReplyTo<usize>)>,
    forward_to: Option<ActorHandle<Message>>,
    /// How long its handler takes, so that faults find messages in mailboxes.
    work: Duration,
}

struct Worker {
    process: usize,
    senders: Vec<atomr_core::actor::Sender>,
}

impl Worker {
    fn props(process: usize) -> Props<Self> {
        Props::create(move || Self { process, senders: Vec::new() })
    }
}

#[async_trait]
impl Actor for Worker {
    type Msg = Message;

    async fn handle(&mut self, ctx: &mut Context<Self>, message: Message) {
        let Id(number) = message.id;
        if number % KEEP_EVERY == 0 {
            self.senders.push(ctx.sender().clone());
        }
        sleep(message.work).await;
        ledger(|ledger| {
            ledger.messages[message.id.0].handled_by.push((self.process, Instant::now()))
        });
        if number % PANIC_EVERY == 0 {
            ledger(|ledger| ledger.messages[number].has_panicked = true);
            super::fates::fail();
        }
        match (message.ask, message.forward_to) {
            (ask, Some(next)) => {
                next.tell(Message {
                    id: Id::new(self.process),
                    ask,
                    forward_to: None,
                    work: Duration::ZERO,
                });
            }
            (Some((number, reply)), None) => reply.send(number),
            (None, None) => {}
        }
    }
}

pub(super) fn reset() {
    drop(LEDGER.take());
}

pub(super) fn stop_sending() {
    ledger(|ledger| ledger.is_over = true);
}

pub(super) fn start(world: &mut World, process: usize, hosts: usize) {
    let random = Random::new(world.random.next());
    let own = &mut world.processes[process];
    let actors = own.cluster().actors().clone();
    let steady = actors.spawn(Worker::props(process), NAMES[0]).unwrap();
    ledger(|ledger| ledger.steady.push(steady));
    let hook = own.node.on_dead_letter(|letter| {
        super::accounts::on_dead_letter(&letter);
        if letter.tell.manifest == std::any::type_name::<Message>() {
            /// The handles in a whole `Message` need a node.
            #[derive(Deserialize)]
            struct OnlyId {
                id: usize,
            }
            let OnlyId { id } = decode_typed(super::accounts::typed_message(&letter)).unwrap();
            ledger(|ledger| {
                ledger.messages[id].dead_letters += 1;
                ledger.messages[id].is_unhandled |= letter.is_unhandled();
            });
        }
    });
    hook.unwrap();
    own.tasks.spawn(Sender { process, hosts, system: own.system.clone(), actors, random }.run());
}

struct Sender {
    process: usize,
    hosts: usize,
    system: ActorSystem,
    actors: RemoteActors,
    random: Random,
}

impl Sender {
    async fn run(mut self) {
        let process = self.process;
        let mut flaky: Option<ActorRef<Message>> = None;
        while !ledger(|ledger| ledger.is_over) {
            match self.random.below(12) {
                0 => match flaky.take() {
                    Some(actor) => actor.stop(),
                    None => flaky = self.actors.spawn(Worker::props(process), NAMES[1]).ok(),
                },
                1 => self.watch(),
                2..6 => self.ask(),
                _ => self.target().0.tell(Message {
                    id: Id::new(process),
                    ask: None,
                    forward_to: None,
                    work: self.random.millis(0, 1500),
                }),
            }
            sleep(self.random.millis(1, 1000)).await;
        }
        flaky.iter().for_each(ActorRef::stop);
    }

    /// A worker on any host, this one included. Also returns the host, and whether the worker is the steady one.
    fn target(&mut self) -> (ActorHandle<Message>, usize, bool) {
        let (host, name) = (self.random.below(self.hosts), self.random.pick(&NAMES));
        let handle = self.actors.handle_at(&format!("{}/user/{name}", address(host)));
        (handle.unwrap(), host, name == NAMES[0])
    }

    fn ask(&mut self) {
        let id @ Id(number) = Id::new(self.process);
        let forward_to = self.random.chance(0.3).then(|| self.target().0);
        let message =
            |reply| Message { id, ask: Some((number, reply)), forward_to, work: Duration::ZERO };
        let ask = self.target().0.ask(message, ASK_TIMEOUT);
        if self.random.chance(0.1) {
            return;
        }
        let asked = Instant::now();
        ledger(|ledger| ledger.messages[number].is_awaited = true);
        tokio::spawn(async move {
            let result = ask.await;
            assert!(asked.elapsed() <= ASK_TIMEOUT + Duration::from_millis(1));
            ledger(|ledger| {
                let fate = &mut ledger.messages[number];
                fate.is_awaited = false;
                match result {
                    Ok(reply) => assert_eq!((reply, fate.handled_by.len()), (number, 1)),
                    Err(error) => fate.is_unhandled |= error.is_unhandled(),
                }
            });
        });
    }

    fn watch(&mut self) {
        let (target, host, is_steady) = self.target();
        let number = ledger(|ledger| {
            ledger.watches.push(Watch { watcher: self.process, host, is_steady, terminations: 0 });
            ledger.watches.len() - 1
        });
        let count_one = move || ledger(|ledger| ledger.watches[number].terminations += 1);
        let watcher = Watcher::of(&self.actors, target, count_one);
        self.system.actor_of(watcher, &format!("watcher-{number}")).unwrap();
    }
}

/// Call this a minute after the last fault. The hosts `0..spared` have had none.
pub(super) async fn check(world: &mut World, spared: usize) {
    let is_spared = |watch: &Watch| watch.host < spared && world[watch.watcher].host < spared;
    ledger(|ledger| {
        let mut steady = ledger.watches.iter().filter(|watch| watch.is_steady && is_spared(watch));
        assert_eq!(steady.find(|watch| watch.terminations > 0).map(|it| format!("{it:?}")), None);
        ledger.steady.iter().for_each(ActorRef::stop);
    });
    // The last messages to hosts that stay down expire meanwhile.
    world.run(secs(10)).await;
    let Ledger { messages, watches, .. } = &LEDGER.take();
    let is_running = |process: usize| world[process].ended.is_none();
    for fate in messages {
        assert!(
            fate.handled_by.len() <= 1 && fate.dead_letters <= 1 && !fate.is_awaited,
            "{fate:?}"
        );
        assert!(!fate.is_unhandled || fate.handled_by.is_empty(), "{fate:?}");
        // The actors of a process that has ended go on here, but would not in reality.
        let is_handled = fate.handled_by.iter().any(|(by, at)| world[*by].is_alive_at(*at));
        let is_handled = is_handled && !fate.has_panicked;
        assert!(is_handled || fate.dead_letters > 0 || !is_running(fate.sender), "{fate:?}");
    }
    for watch in watches {
        assert!(
            watch.terminations == 1 || !is_running(watch.watcher),
            "{watch:?}\n{}",
            world.describe()
        );
    }
    assert!(messages.iter().any(|fate| !fate.handled_by.is_empty()));
}
