//! Routes tells to their handlers by their target path.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

use super::hand_over::{HandOver, Scope};
use super::handler::Handler;
use crate::error::{CallError, HandlerExists, HandlerId};
use crate::peer::Peer;
use crate::peer::inbound::activity::HANDLING;
use crate::peer::pipeline::table::{Entry, Registration, RequestKind, Slot, Table};
use crate::peer::pipeline::{PANICKED, Pass, Pipeline};
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, catch_panic};
use crate::wire::context::Values;
use crate::wire::frame::{RemoteTellRef, TellDecoder};
use crate::wire::typed::{is_topic, is_typed, split_context};

/// For so long after `on_tell` or the first route, a tell without a handler waits, because other modules may still be starting. Later
/// it fails, or it would block the other routes of its lane for ever.
const STARTING: Duration = Duration::from_secs(3);

/// A node's handlers for tells.
pub(crate) struct Routes {
    pub(super) pipeline: Arc<Pipeline>,
    /// By the prefix of the target path, or by the name of a topic.
    routes: Table<Handler>,
    /// For the raw tells that have no route.
    rest: Slot<Entry<Handler>>,
    /// When the first route was set, and the first handler for the rest.
    since: [SetOnce<Instant>; 2],
}

impl Routes {
    pub(crate) fn new(pipeline: &Arc<Pipeline>) -> Arc<Self> {
        let (routes, rest, since) = Default::default();
        Arc::new(Self { pipeline: Arc::clone(pipeline), routes, rest, since })
    }

    /// Sets the handler for a prefix, or else for the rest.
    pub(crate) fn set(&self, prefix: Option<&str>, handler: Handler) -> Result<(), HandlerExists> {
        let cancellable = handler.cancellable;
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
                let pass = routes.pipeline.pass();
                let Some(entry) = tells.peek(|tell| routes.lookup(tell)) else { return };
                match entry.filter(|_| !routes.pipeline.incoming.is_set()) {
                    Some(entry) => routes.take_run(entry, pass, &mut held).await,
                    None => Box::pin(routes.take_one(&mut held)).await,
                }
            }
        }))
    }

    /// The fast path, for a node without an interceptor. The tells that follow each other to one handler pass the steps of a
    /// request together.
    async fn take_run(
        self: &Arc<Self>,
        entry: Arc<Entry<Handler>>,
        pass: Pass,
        held: &mut Option<HandOver>,
    ) {
        let scope = if entry.registration.name().is_none() && self.routes.is_empty() {
            Scope::Raw
        } else {
            let (routes, entry) = (Arc::clone(self), Arc::clone(&entry));
            Scope::While(Box::new(move |tell| {
                routes.lookup(tell).is_some_and(|next| Arc::ptr_eq(&next, &entry))
            }))
        };
        let Some(tells) = held else { return };
        tells.begin(scope, pass);
        let panicked = catch_panic(|| entry.handler.take(held)).await.is_none();
        let Some(tells) = held else { return };
        if panicked {
            tells.interrupted(entry.handler.explain(PANICKED));
        }
        self.pipeline.stats.count(entry.registration.name(), tells.passed, &tells.failures);
    }

    /// Takes the next tell through the steps of a request.
    async fn take_one(&self, held: &mut Option<HandOver>) {
        let Some(tells) = held else { return };
        tells.compact();
        let Some(frame) = tells.next_frame() else { return };
        let Ok(tell) = TellDecoder::default().decode(&frame) else { return };
        let values = if is_topic(&tell) { split_context(tell.payload).0 } else { Values::new() };
        let mut from = tells.sender();
        from.context_mut().set_own(values);
        // The pass and the interceptor at the latest lookup.
        let present = || (self.pipeline.pass(), self.pipeline.incoming.get());
        let seen = Mutex::new(present());
        let lookup = || {
            let _earlier = std::mem::replace(&mut *seen.lock(), present());
            self.lookup(&tell)
        };
        let since = || self.since.iter().filter_map(SetOnce::get).max();
        while self.lookup(&tell).is_none() && since().is_some_and(|at| at.elapsed() <= STARTING) {
            sleep(STARTING / 100).await;
        }
        let (lent, seen) = (&mut *held, &seen);
        let run = |entry: Arc<Entry<Handler>>, from: Peer| async move {
            loop {
                let (pass, hook) = seen.lock().clone();
                let tells = lent.as_mut().ok_or(CallError::Cancelled)?;
                tells.begin(Scope::One(from.clone()), pass.clone());
                entry.handler.take(lent).await;
                if let Some(tells) = lent.as_ref().filter(|tells| tells.passed > 0) {
                    return Ok(tells.failures.first().copied().map_or(Ok(()), Err));
                }
                // The handler did not get the tell. If it or the interceptor has changed, the next round takes the tell.
                let is_unchanged = lookup().is_some_and(|now| Arc::ptr_eq(&now, &entry))
                    && seen.lock().1.as_ref().map(Arc::as_ptr) == hook.as_ref().map(Arc::as_ptr);
                if pass.is_valid() || !is_unchanged {
                    return Err(CallError::Cancelled);
                }
            }
        };
        let request = (RequestKind::Tell, tell.target_path);
        let served = self.pipeline.serve(request, from, lookup, run, |outcome| *outcome).await;
        let Some(tells) = held else { return };
        if let Some(error) = served.err().filter(|error| *error != CallError::Cancelled) {
            tells.stopped(tell.target_path, error);
        }
        tells.begin(Scope::Raw, self.pipeline.pass());
    }
}

fn key(prefix: &str) -> &str {
    prefix.strip_suffix('/').unwrap_or(prefix)
}
