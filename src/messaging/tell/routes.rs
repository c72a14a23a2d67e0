//! Routes tells to their handlers by their target path.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

use super::hand_over::{HandOver, Scope};
use super::handler::Handler;
use super::intercept::InterceptedRun;
use crate::error::{CallError, HandlerExists, HandlerId};
use crate::peer::inbound::activity::HANDLING;
use crate::peer::pipeline::table::{Entry, Registration, RequestKind, Slot, Table};
use crate::peer::pipeline::{PANICKED, Pipeline};
use crate::util::tasks::{BoxFuture, catch_panic};
use crate::wire::frame::RemoteTellRef;
use crate::wire::typed::{is_topic, is_typed, may_be_typed};

/// For so long after `on_tell` or the first route, a tell without a handler waits, because other modules may still be starting. Later
/// it fails, or it would block the other routes of its lane for ever.
pub(crate) const STARTING: Duration = Duration::from_secs(3);

/// A node's handlers for tells.
pub(crate) struct Routes {
    pub(super) pipeline: Arc<Pipeline>,
    /// By the prefix of the target path, or by the name of a topic.
    routes: Table<Handler>,
    /// Whether any route so far was no topic.
    has_had_prefix: AtomicBool,
    /// For the raw tells that have no route.
    rest: Slot<Entry<Handler>>,
    /// When the first route was set, and the first handler for the rest.
    since: [SetOnce<Instant>; 2],
}

impl Routes {
    pub(crate) fn new(pipeline: &Arc<Pipeline>) -> Arc<Self> {
        let (routes, has_had_prefix, rest, since) = Default::default();
        Arc::new(Self { pipeline: Arc::clone(pipeline), routes, has_had_prefix, rest, since })
    }

    /// Sets the handler for a prefix, or else for the rest.
    pub(crate) fn set(&self, prefix: Option<&str>, handler: Handler) -> Result<(), HandlerExists> {
        if prefix.is_some() && handler.topic.is_none() {
            self.has_had_prefix.store(true, Ordering::SeqCst);
        }
        let cancellable = handler.is_cancellable();
        let entry = Entry { cancellable, ..Entry::new(RequestKind::Tell, prefix, handler) };
        match prefix {
            Some(prefix) => self.routes.insert(key(prefix), entry)?,
            None => self.rest.set(HandlerId::Tells, entry)?,
        }
        self.pipeline.expire_passes();
        let _ = self.since[usize::from(prefix.is_none())].set(Instant::now());
        Ok(())
    }

    pub(crate) fn remove(&self, prefix: Option<&str>) -> bool {
        let removed = prefix.map_or_else(|| self.rest.remove(), |at| self.routes.remove(key(at)));
        self.pipeline.expire_passes();
        removed
    }

    pub(crate) fn registrations(&self) -> Vec<Registration> {
        let rest = self.rest.get().map(|entry| entry.registration.clone());
        self.routes.registrations().into_iter().chain(rest).collect()
    }

    /// Waits until the user has set any handler.
    pub(super) async fn any_set(&self) {
        tokio::select! {
            biased;
            _ = self.since[0].wait() => {}
            _ = self.since[1].wait() => {}
        }
    }

    /// Names the handler for the log, as far as that is certain.
    pub(super) fn name(&self) -> &'static str {
        let only = self.rest.get().filter(|_| self.routes.is_empty());
        only.map_or("of a topic or path", |entry| entry.handler.name)
    }

    fn lookup(&self, tell: &RemoteTellRef<'_>) -> Option<Arc<Entry<Handler>>> {
        let path = tell.target_path;
        let exact = || {
            self.routes
                .get(key(path))
                .filter(|entry| entry.handler.topic.is_none_or(|name| name == path))
        };
        if is_topic(tell) {
            // Any other handler would confirm a message that the application has not understood.
            return exact();
        }
        // A raw tell is for a topic only if it has the topic's name, and either a typed payload or nowhere else to go.
        let eligible = |handler: &Handler| {
            handler.topic.is_none_or(|name| name == path && is_typed(tell.payload))
        };
        self.routes.get_for_path(path, eligible).or_else(|| self.rest.get()).or_else(exact)
    }

    /// Passes each of `tells` to its handler.
    pub(super) fn take(self: &Arc<Self>, tells: HandOver) -> BoxFuture<'static, ()> {
        let routes = Arc::clone(self);
        // As the lane's handler, so that the deadlock detector can attribute its waits.
        Box::pin(HANDLING.scope(tells.activity(), async move {
            // A handler that blocks moves it to its thread and back.
            let mut held = Some(tells);
            while let Some(tells) = &mut held {
                tells.pause().await;
                let pipeline = &*routes.pipeline;
                tells.pass = pipeline.pass();
                let lookup = |tell: &RemoteTellRef<'_>| routes.lookup(tell);
                let Some(entry) = tells.peek(lookup) else { return };
                match (entry, pipeline.incoming.get()) {
                    (Some(entry), None) => routes.take_run(entry, &mut held).await,
                    (Some(entry), Some(hook)) => {
                        Box::pin(InterceptedRun { pipeline, hook, entry, lookup }.take(&mut held))
                            .await;
                    }
                    (None, _) => routes.take_unrouted(tells).await,
                }
            }
        }))
    }

    /// Passes on the tells that follow each other to one handler.
    async fn take_run(self: &Arc<Self>, entry: Arc<Entry<Handler>>, held: &mut Option<HandOver>) {
        let scope = self.scope_of(&entry);
        let Some(tells) = held else { return };
        tells.limit_to(scope);
        let panicked = catch_panic(|| entry.handler.take(held)).await.is_none();
        let Some(tells) = held else { return };
        if panicked {
            tells.interrupted(entry.handler.explain(PANICKED));
        }
        self.pipeline.stats.count(entry.registration.name(), tells.passed, &tells.failures);
    }

    /// Recognizes the further tells that go to `entry`, with as few lookups as it can.
    fn scope_of(self: &Arc<Self>, entry: &Arc<Entry<Handler>>) -> Scope {
        let is_rest = entry.registration.name().is_none();
        if is_rest && self.routes.is_empty() {
            return Scope::Raw;
        }
        // Topics take only typed payloads from the rest, and an actor's message is none.
        let takes_untyped = is_rest && !self.has_had_prefix.load(Ordering::SeqCst);
        let (routes, entry) = (Arc::clone(self), Arc::clone(entry));
        Scope::While(Box::new(move |tell| {
            (takes_untyped && !may_be_typed(tell.payload))
                || routes.lookup(tell).is_some_and(|next| Arc::ptr_eq(&next, &entry))
        }))
    }

    /// Returns the next tell to its sender, or waits a moment if its handler may still be set.
    async fn take_unrouted(&self, tells: &mut HandOver) {
        if self.since.iter().filter_map(SetOnce::get).any(|at| at.elapsed() <= STARTING) {
            tells.compact();
            return sleep(STARTING / 100).await;
        }
        let Some(path) = tells.peek(|tell| tell.target_path.to_owned()) else { return };
        tells.limit_to(Scope::Raw);
        tells.stopped(&path, CallError::NoHandler);
        self.pipeline.stats.count(None, tells.passed, &tells.failures);
    }
}

fn key(prefix: &str) -> &str {
    prefix.strip_suffix('/').unwrap_or(prefix)
}
