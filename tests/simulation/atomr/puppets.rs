//! Entities whose hooks and handlers do what a test says, and a store that queues.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::atomr::{
    ActorHandle, Entities, Entity, EntityKind, EntityRef, Instance, ReplyTo, StartFailure,
};
use cluster_quic::observability::{Events, Interruption};
use cluster_quic::simulation::Link;
use cluster_quic::{CallError, Event};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::secs;
use super::world::{CLUSTER, World};

pub(super) const MS: Duration = Duration::from_millis(1);

#[derive(Serialize, Deserialize)]
pub(super) enum Op {
    /// The reply is the entity's process.
    Work(Duration, ReplyTo<usize>),
    Sleep(Duration),
    TimeLeft(ReplyTo<Duration>),
    Forward(EntityRef<Op>, ReplyTo<Duration>),
    Hang,
    AwaitStop(ReplyTo<()>),
    Panic,
    TellItselfAndPanic,
    Keep(ReplyTo<()>),
    /// Asks with this timeout, and replies with the error.
    Ask(EntityRef<Op>, Duration, ReplyTo<Result<usize, String>>),
    /// The same for its own key. A task awaits the ask, which the handler has made or not.
    AskInTask {
        is_made_in_handler: bool,
        reply: ReplyTo<Result<usize, String>>,
    },
    /// The reply is how many messages this instance has had before.
    Count(ReplyTo<u32>),
    KeepAlive(bool),
    /// It gets a further message when the actor has stopped.
    Watch(ActorHandle<()>),
}

type Hook<T> = Arc<dyn Fn(Instance<Puppet>) -> BoxFuture<'static, T> + Send + Sync>;

#[derive(Clone)]
pub(super) struct Hooks {
    start: Hook<Result<(), StartFailure>>,
    post_stop: Hook<()>,
}

impl Hooks {
    pub(super) fn new() -> Self {
        Self {
            start: Arc::new(|_| async { Ok(()) }.boxed()),
            post_stop: Arc::new(|_| async {}.boxed()),
        }
    }

    pub(super) fn start<F>(
        self,
        hook: impl Fn(Instance<Puppet>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), StartFailure>> + Send + 'static,
    {
        Self { start: Arc::new(move |it| hook(it).boxed()), ..self }
    }

    pub(super) fn post_stop<F>(
        self,
        hook: impl Fn(Instance<Puppet>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self { post_stop: Arc::new(move |it| hook(it).boxed()), ..self }
    }

    /// On each of these `processes`. Returns the entities of the first.
    pub(super) fn declare(
        &self,
        world: &World,
        processes: &[usize],
        kind: impl Into<EntityKind>,
    ) -> Entities<Op> {
        let kind = kind.into();
        let declare = |process: &usize| {
            world[*process].cluster().entities(kind.clone(), self.starter(*process))
        };
        Vec::from_iter(processes.iter().map(declare)).remove(0).unwrap()
    }

    pub(super) fn starter(
        &self,
        process: usize,
    ) -> impl Fn(Instance<Puppet>) -> BoxFuture<'static, Result<Puppet, StartFailure>> + use<> {
        let hooks = self.clone();
        move |instance| {
            let post_stop = Arc::clone(&hooks.post_stop);
            let puppet = Puppet { process, post_stop, kept: Vec::new(), count: 0 };
            (hooks.start)(instance).map(|started| started.map(|()| puppet)).boxed()
        }
    }
}

pub(super) struct Puppet {
    process: usize,
    post_stop: Hook<()>,
    kept: Vec<ReplyTo<()>>,
    count: u32,
}

impl Entity for Puppet {
    type Msg = Op;

    async fn handle(&mut self, instance: &Instance<Self>, op: Op) {
        self.count += 1;
        let describe = |error: CallError| format!("{error} ({})", error.is_unhandled());
        match op {
            Op::Work(time, reply) => {
                if !time.is_zero() {
                    sleep(time).await;
                }
                reply.send(self.process);
            }
            Op::Sleep(time) => sleep(time).await,
            Op::TimeLeft(reply) => {
                let time_left = reply.time_left();
                reply.send(time_left);
            }
            Op::Forward(to, reply) => to.tell(Op::TimeLeft(reply)),
            Op::Hang => pending().await,
            Op::AwaitStop(reply) => {
                instance.stop_requested().await;
                reply.send(());
            }
            Op::Panic => panic_quietly(),
            Op::TellItselfAndPanic => {
                instance.self_ref().tell(Op::TellItselfAndPanic);
                panic_quietly();
            }
            Op::Keep(reply) => self.kept.push(reply),
            Op::Ask(to, limit, reply) => reply.send(ping(&to, limit).await.map_err(describe)),
            Op::AskInTask { is_made_in_handler, reply } => {
                let own = instance.self_ref();
                let made = is_made_in_handler.then(|| ping(&own, secs(5)));
                tokio::spawn(async move {
                    reply.send(made.unwrap_or_else(|| ping(&own, secs(5))).await.map_err(describe));
                });
                sleep(secs(1)).await;
            }
            Op::Count(reply) => reply.send(self.count - 1),
            Op::KeepAlive(is_kept) => instance.keep_alive(is_kept),
            Op::Watch(actor) => _ = instance.watch(&actor, Op::Sleep(Duration::ZERO)).unwrap(),
        }
    }

    async fn post_stop(&mut self, instance: &Instance<Self>) {
        (self.post_stop)(instance.clone()).await;
    }
}

/// Without the hook, which would print hundreds of backtraces.
fn panic_quietly() -> ! {
    std::panic::resume_unwind(Box::new("as the test has asked"))
}

pub(super) fn ping(
    to: &EntityRef<Op>,
    limit: Duration,
) -> impl Future<Output = Result<usize, CallError>> + use<> {
    to.ask(|reply| Op::Work(Duration::ZERO, reply), limit)
}

pub(super) async fn formed(size: usize) -> World {
    formed_on(size, Link::new()).await
}

pub(super) async fn formed_on(size: usize, link: Link) -> World {
    World::on(1, link, &[0, 1, 2]).form(size, CLUSTER).await
}

/// Only this process hosts it.
pub(super) fn only_on(process: usize) -> EntityKind {
    EntityKind::new("puppet").role(process.to_string())
}

pub(super) fn keys(entities: &Entities<Op>, count: usize) -> Vec<EntityRef<Op>> {
    (0..count).map(|key| entities.get(key.to_string()).unwrap()).collect()
}

/// How many entities the events so far report for this `cause`.
pub(super) fn interrupted(events: &mut Events, cause: Interruption) -> u64 {
    let all = std::iter::from_fn(|| tokio::task::unconstrained(events.recv()).now_or_never()?);
    let count = |event| match event {
        Event::EntitiesInterrupted { kind, count, cause: reported, .. } => {
            assert_eq!((&*kind, reported), ("puppet", cause));
            count
        }
        _ => 0,
    };
    all.map(count).sum()
}

/// Serves one query after another, also those whose clients have given up.
#[derive(Clone, Default)]
pub(super) struct Store(Arc<Mutex<StoreState>>);

#[derive(Default)]
struct StoreState {
    query_time: Duration,
    busy_until: Option<Instant>,
    queries: usize,
}

impl Store {
    pub(super) fn set_query_time(&self, time: Duration) {
        self.0.lock().unwrap().query_time = time;
    }

    /// When it will have served all queries so far.
    pub(super) fn idle_from(&self) -> Instant {
        self.0.lock().unwrap().busy_until.unwrap_or_else(Instant::now)
    }

    pub(super) fn queries(&self) -> usize {
        self.0.lock().unwrap().queries
    }

    pub(super) fn query(&self) -> impl Future<Output = ()> + use<> {
        let state = &mut *self.0.lock().unwrap();
        state.queries += 1;
        let now = Instant::now();
        let end =
            *state.busy_until.insert(state.busy_until.unwrap_or(now).max(now) + state.query_time);
        async move {
            if end > now {
                sleep_until(end).await;
            }
        }
    }

    /// A query whose client gives up after `limit`.
    pub(super) fn load(
        &self,
        limit: Duration,
    ) -> impl Future<Output = Result<(), StartFailure>> + use<> {
        let query = self.query();
        async move { Ok(timeout(limit, query).await?) }
    }
}
