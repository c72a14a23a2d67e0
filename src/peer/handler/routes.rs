//! Routes tells by their target path, and gossip by its topic.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{HandOver, Handler, Handlers, Handling, PANICKED, in_task};
use crate::error::HandlerExists;
use crate::peer::Peer;
use crate::text::escape_truncated;
use crate::wire::frame::{RemoteTellRef, Tell};
use crate::wire::typed::is_topic;

/// For so long after `on_tell` or the first route, a tell without a handler waits, because other modules may still be starting. Later
/// it fails, or it would block the other routes of its lane for ever.
const STARTING: Duration = Duration::from_secs(3);

/// Decodes and handles a payload, or says why not.
pub(crate) type TopicHandler = Arc<dyn Fn(&Peer, &[u8]) -> Result<(), String> + Send + Sync>;

impl Handlers {
    pub(crate) fn set_route(&self, prefix: &str, handler: Handler) -> Result<(), HandlerExists> {
        self.routes.set(route_name(prefix), handler)?;
        let _ = self.routed_since.set(Instant::now());
        Ok(())
    }

    /// Passes each of `tells` to its handler. Returns the handler's name too.
    pub(crate) fn take(self: &Arc<Self>, tells: HandOver) -> (&'static str, Handling) {
        if let (Some((only, _)), None) = (self.tells.get(), self.routed_since.get())
            && !tells.has_topic()
        {
            return (only.name, only.take(tells));
        }
        let (handlers, mut tells) = (Arc::clone(self), tells.for_long());
        let handling = in_task(tells.activity(), async move {
            while let Some(tell) = tells.next().await {
                let is_topic = is_topic(&tell.as_tell());
                let error = loop {
                    // Any other handler would confirm a topic's message that the application has not understood.
                    let (route, rest) = match is_topic {
                        true => (handlers.routes.get(route_name(tell.target_path())), None),
                        false => {
                            (handlers.routes.get_for_path(tell.target_path()), handlers.tells.get())
                        }
                    };
                    if let Some(handler) = route.as_deref().or(rest.map(|(handler, _)| handler)) {
                        break (handler.take_one)(tell, tells.activity()).await;
                    }
                    if !handlers.is_starting() {
                        break Some(format!(
                            "`{}` has no handler",
                            escape_truncated(tell.target_path(), 200)
                        ));
                    }
                    sleep(STARTING / 100).await;
                };
                tells.handled(error);
            }
        });
        ("of a topic or path", handling)
    }

    fn is_starting(&self) -> bool {
        let since = self.routed_since.get().max(self.tells.get().map(|(_, since)| since));
        since.is_some_and(|since| since.elapsed() <= STARTING)
    }

    pub(crate) fn take_topic(
        &self,
        from: &Peer,
        message: &RemoteTellRef<'_>,
    ) -> Result<(), String> {
        let handler =
            self.topics.get(message.target_path).ok_or_else(|| "it has no handler".to_owned());
        let handled = handler.and_then(|handler| {
            catch_unwind(AssertUnwindSafe(|| handler(from, message.payload)))
                .unwrap_or_else(|_| Err(PANICKED.into()))
        });
        handled.map_err(|error| {
            format!("topic `{}`: {error}", escape_truncated(message.target_path, 200))
        })
    }
}

fn route_name(prefix: &str) -> &str {
    prefix.strip_suffix('/').unwrap_or(prefix)
}
