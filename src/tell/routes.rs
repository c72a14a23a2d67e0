//! Routes tells by their target path, and gossip by its topic.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};

use super::hand_over::HandOver;
use super::handler::{Handler, Handlers, Handling, PANICKED, in_task};
use super::received::Received;
use super::topic::{TopicRoute, caught};
use crate::context::CallContext;
use crate::error::{HandlerExists, HandlerId};
use crate::peer::Peer;
use crate::request::intercept::{Failure, Interceptor, RequestKind, Stopped};
use crate::text::escape_truncated;
use crate::wire::frame::RemoteTellRef;
use crate::wire::typed::split_context;

/// For so long after `on_tell` or the first route, a tell without a handler waits, because other modules may still be starting. Later
/// it fails, or it would block the other routes of its lane for ever.
const STARTING: Duration = Duration::from_secs(3);

/// Decodes and handles a payload, or says why not.
pub(crate) type TopicHandler = Box<dyn Fn(&Peer, &[u8]) -> Result<(), String> + Send + Sync>;

/// The handler of a path.
pub(crate) enum Route {
    Raw(Handler),
    Topic(Box<dyn TopicRoute>),
}

/// Why a tell is lost, with the text for the log.
pub(crate) enum Missed {
    Failed(String),
    /// No handler has run.
    Unhandled(Failure, String),
}

impl Missed {
    fn report(missed: Option<Self>, tells: &mut HandOver) {
        match missed {
            None => tells.handled(None),
            Some(Self::Failed(error)) => tells.handled(Some(error)),
            Some(Self::Unhandled(_, error)) => tells.unhandled(error),
        }
    }
}

impl Handlers {
    pub(crate) fn set_route(&self, prefix: &str, route: Route) -> Result<(), HandlerExists> {
        self.routes.set(route_name(prefix), HandlerId::TellsAt, route)?;
        let _ = self.routed_since.set(Instant::now());
        Ok(())
    }

    pub(crate) fn remove_route(&self, prefix: &str) -> bool {
        self.routes.remove(route_name(prefix))
    }

    /// Passes each of `tells` to its handler. Returns the handler's name too.
    pub(crate) fn take(self: &Arc<Self>, mut tells: HandOver) -> (&'static str, Handling) {
        if let (Some(only), None, None) =
            (self.tells.get(), self.routed_since.get(), self.incoming.get())
            && !tells.has_topic()
        {
            return (only.name, only.take(tells));
        }
        let handlers = Arc::clone(self);
        let handling = in_task(tells.activity(), async move {
            loop {
                tells.pause().await;
                if handlers.deliver_run(&mut tells).await {
                    continue;
                }
                tells.compact();
                let Some(tell) = tells.try_next() else { return };
                let Some(mut tell) = tell else { continue };
                let is_topic = tell.take_context();
                let target = handlers.find(tell.target_path(), is_topic).await;
                // Looked up last, so that it guards every handler that was set after it.
                let missed = match handlers.incoming.get() {
                    None => target.deliver(tell, &tells).await,
                    Some(hook) => Box::pin(target.intercept(&hook, tell, &tells)).await,
                };
                Missed::report(missed, &mut tells);
            }
        });
        ("of a topic or path", handling)
    }

    /// The fast path, for messages of one topic that follow each other. Returns `false` if the next tell cannot take it.
    async fn deliver_run(&self, tells: &mut HandOver) -> bool {
        let Some(name) = tells.peek_topic().filter(|_| !self.incoming.is_set()) else {
            return false;
        };
        let removals = self.routes.removals();
        let route = self.routes.get(route_name(name));
        let topic = match route.as_deref() {
            Some(Route::Topic(topic)) if topic.name() == name => topic,
            _ => return false,
        };
        let is_current = || self.routes.removals() == removals && !self.incoming.is_set();
        if let Some(missed) = caught(topic.name(), topic.deliver_run(tells, &is_current)).await {
            Missed::report(Some(missed), tells);
        }
        true
    }

    /// Waits for a handler while the node is starting.
    async fn find(&self, path: &str, is_topic: bool) -> Target {
        loop {
            // Any other handler would confirm a topic's message that the application has not understood.
            let (route, rest) = match is_topic {
                true => (self.routes.get(route_name(path)), None),
                false => (self.routes.get_for_path(path), self.tells.get()),
            };
            if route.is_some() || rest.is_some() || !self.is_starting() {
                return Target { route, rest };
            }
            sleep(STARTING / 100).await;
        }
    }

    fn is_starting(&self) -> bool {
        let since = self.routed_since.get().max(self.tells_since.get());
        since.is_some_and(|since| since.elapsed() <= STARTING)
    }

    pub(crate) fn take_topic(
        &self,
        from: &Peer,
        message: &RemoteTellRef<'_>,
    ) -> Result<(), String> {
        let (name, (values, payload)) = (message.target_path, split_context(message.payload));
        let handler = self.topics.get(name);
        let handle = |context| {
            let handler = handler.ok_or_else(|| "it has no handler".to_owned())?;
            let from = from.clone().with_received(context);
            catch_unwind(AssertUnwindSafe(|| handler(&from, payload)))
                .unwrap_or_else(|_| Err(PANICKED.into()))
        };
        let context = CallContext::received(values, None);
        let handled = match self.incoming.get() {
            None => handle(context),
            Some(hook) => intercept_at_once(&hook, name, from, context, handle),
        };
        handled.map_err(|error| format!("topic `{}`: {error}", escape_truncated(name, 200)))
    }
}

/// The handlers that a tell may go to.
struct Target {
    route: Option<Arc<Route>>,
    /// The handler of all tells without a route.
    rest: Option<Arc<Handler>>,
}

impl Target {
    async fn intercept(
        &self,
        hook: &Interceptor,
        tell: Received,
        tells: &HandOver,
    ) -> Option<Missed> {
        let (name, from) = (tell.target_path().to_owned(), tell.peer().clone());
        let deliver = |context| self.deliver(tell.with_context(context), tells);
        let outcome = |missed: &Option<Missed>| match missed {
            None => Ok(()),
            Some(Missed::Failed(_)) => Err(Failure::FAILED),
            Some(Missed::Unhandled(failure, _)) => Err(*failure),
        };
        let (request, context) = ((RequestKind::Tell, &*name), from.context().clone());
        hook.around(request, &from, context, deliver, outcome).await.unwrap_or_else(|stopped| {
            let name = escape_truncated(&name, 200);
            Some(match stopped {
                Stopped::Refused(text) => {
                    Missed::Unhandled(Failure::REFUSED, format!("`{name}` was refused: {text}"))
                }
                Stopped::Abandoned(text) => Missed::Failed(format!("`{name}`: {text}")),
            })
        })
    }

    async fn deliver(&self, tell: Received, tells: &HandOver) -> Option<Missed> {
        let path = tell.target_path();
        match (self.route.as_deref(), self.rest.as_deref()) {
            (Some(Route::Topic(topic)), _) if topic.name() == path => {
                caught(topic.name(), topic.deliver(tell)).await
            }
            (Some(Route::Raw(handler)), _) | (None, Some(handler)) => {
                (handler.take_one)(tell, tells.activity()).await.map(Missed::Failed)
            }
            _ => {
                let error = format!("`{}` has no handler", escape_truncated(path, 200));
                Some(Missed::Unhandled(Failure::NO_HANDLER, error))
            }
        }
    }
}

/// Handles gossip unless the interceptor refuses it or waits.
fn intercept_at_once(
    hook: &Interceptor,
    name: &str,
    from: &Peer,
    context: CallContext,
    handle: impl FnOnce(CallContext) -> Result<(), String>,
) -> Result<(), String> {
    let mut handled = Err("an interceptor cannot await on gossip".to_owned());
    let work = |context| {
        handled = handle(context);
        std::future::ready(handled.as_ref().map(drop).map_err(|_| Failure::FAILED))
    };
    let around = hook.around((RequestKind::Gossip, name), from, context, work, |outcome| *outcome);
    let polled = pin!(unconstrained(around)).poll(&mut Context::from_waker(Waker::noop()));
    match polled {
        Poll::Ready(Err(Stopped::Refused(text))) => Err(format!("it was refused: {text}")),
        _ => handled,
    }
}

fn route_name(prefix: &str) -> &str {
    prefix.strip_suffix('/').unwrap_or(prefix)
}
