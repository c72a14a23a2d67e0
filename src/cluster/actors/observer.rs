//! [`Observer`]: the hooks with which an exposed actor is started. They tell its [`Mailbox`] what it does, and notice its end.

use std::future::pending;
use std::sync::{Arc, OnceLock};

use atomr_core::actor::{Actor, ActorRef, MessageInterceptor, Metadata, Props, SpanGuard};
use atomr_core::supervision::SupervisorStrategy;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use super::ActorsCore;
use super::exposure::Exposed;
use super::mailbox::Mailbox;
use crate::util::sync::Mutex;

/// Only the `Props` in the actor's task hold this. So it is dropped when that task ends, however it does.
struct Observer {
    /// Held until the actor is exposed.
    spawning: Mutex<()>,
    /// Empty if atomr has refused to start the actor.
    exposed: OnceLock<Arc<Exposed>>,
    /// The application's.
    interceptor: Option<Arc<dyn MessageInterceptor>>,
    runtime: Handle,
}

/// Lets `start` spawn the actor of `props`, with an observer, and exposes it.
pub(super) fn spawn<A, E>(
    actors: &ActorsCore,
    props: Props<A>,
    start: impl FnOnce(Props<A>) -> Result<ActorRef<A::Msg>, E>,
) -> Result<ActorRef<A::Msg>, E>
where
    A: Actor<Msg: DeserializeOwned>,
{
    let observer = Arc::new(Observer {
        spawning: Mutex::default(),
        exposed: OnceLock::new(),
        interceptor: props.interceptor.clone(),
        runtime: Handle::current(),
    });
    let _spawning = observer.spawning.lock();
    let actor = start(observed(props, &observer))?;
    observer.exposed.get_or_init(|| actors.expose(&actor));
    Ok(actor)
}

fn observed<A: Actor>(props: Props<A>, observer: &Arc<Observer>) -> Props<A> {
    let original = props.clone();
    let starting = Arc::clone(observer);
    let mut observed = Props::create(move || {
        starting.on_instance();
        original.new_actor()
    });
    observed.dispatcher = props.dispatcher;
    observed.mailbox = props.mailbox;
    observed.deploy = props.deploy;
    observed.interceptor = Some(Arc::<Observer>::clone(observer));
    observed.supervisor_strategy = Some(observer.around(props.supervisor_strategy));
    observed
}

impl Observer {
    fn mailbox(&self) -> Option<&Arc<Mailbox>> {
        self.exposed.get().map(|exposed| &exposed.mailbox)
    }

    /// Runs on the actor's task, before it makes the actor.
    fn on_instance(&self) {
        // Another thread may run that task at once, and `pre_start` may send a request whose reply needs the actor to be exposed.
        drop(self.spawning.lock());
        if let Some(mailbox) = self.mailbox() {
            mailbox.on_instance();
        }
    }

    /// The same strategy, with a decider that also reports the panic. Nothing else sees every panic.
    fn around(self: &Arc<Self>, strategy: Option<SupervisorStrategy>) -> SupervisorStrategy {
        // Without a strategy atomr restarts an actor any number of times, unlike with its default one.
        let strategy = strategy
            .unwrap_or_else(|| SupervisorStrategy { max_retries: None, ..Default::default() });
        let observer = Arc::clone(self);
        let decide = Arc::clone(&strategy.decider);
        let decider = Arc::new(move |panic: &str| {
            if let Some(mailbox) = observer.mailbox() {
                mailbox.on_panic();
            }
            decide(panic)
        });
        SupervisorStrategy { decider, ..strategy }
    }

    /// Only a runtime's shutdown cancels an actor, because atomr keeps no handle of its task. Such a runtime also cancels each new task.
    fn is_cancelled(&self) -> bool {
        let task = self.runtime.spawn(pending::<()>());
        let is_cancelled = task.is_finished();
        task.abort();
        is_cancelled
    }
}

impl MessageInterceptor for Observer {
    fn before_handle(&self, metadata: &Metadata) -> SpanGuard {
        let mailbox = self.mailbox().cloned();
        if let Some(mailbox) = &mailbox {
            mailbox.on_handler_begun();
        }
        let guard = self.interceptor.as_ref().map(|own| own.before_handle(metadata));
        SpanGuard::holding(Handling { _guard: guard, _end: mailbox.map(HandlerEnd) })
    }

    fn outgoing(&self, parent: &Metadata) -> Metadata {
        match &self.interceptor {
            Some(own) => own.outgoing(parent),
            None => parent.clone(),
        }
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        if let Some(exposed) = self.exposed.get() {
            exposed.mailbox.close(|| self.is_cancelled());
            exposed.retire();
        }
    }
}

/// atomr drops this when a handler has ended.
struct Handling {
    /// The application's. It is dropped first, so that none of its code runs between the handler's end and the supervisor.
    _guard: Option<SpanGuard>,
    _end: Option<HandlerEnd>,
}

struct HandlerEnd(Arc<Mailbox>);

impl Drop for HandlerEnd {
    fn drop(&mut self) {
        self.0.on_handler_ended();
        // atomr catches only the panics of a handler's future. Any other ends the actor's task without a supervisor.
        if std::thread::panicking() {
            self.0.on_panic();
        }
    }
}
