//! Routes tells by their target path, and gossip by its topic.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{HandOver, Handler, Handlers, Handling, PANICKED, in_task};
use crate::error::HandlerExists;
use crate::peer::Peer;
use crate::text::escape_truncated;
use crate::wire::frame::RemoteTellRef;

/// For so long after the first route, a tell without a handler waits, because other modules may still be starting. Later
/// it fails, or it would block the other routes of its lane for ever.
const STARTING: Duration = Duration::from_secs(3);

/// Decodes and handles a payload, or says why not.
pub(crate) type TopicHandler = Arc<dyn Fn(&Peer, &[u8]) -> Result<(), String> + Send + Sync>;

impl Handlers {
    pub(crate) fn set_route(&self, prefix: &str, handler: Handler) -> Result<(), HandlerExists> {
        self.routes.set(prefix.strip_suffix('/').unwrap_or(prefix), handler)?;
        let _ = self.routed_since.set(Instant::now());
        Ok(())
    }

    /// Passes each of `tells` to its handler. Returns the handler's name too.
    pub(crate) fn take(self: &Arc<Self>, tells: HandOver) -> (&'static str, Handling) {
        if let (Some(only), None) = (self.tells.get(), self.routed_since.get()) {
            return (only.name, only.take(tells));
        }
        let (handlers, mut tells) = (Arc::clone(self), tells.for_long());
        let handling = in_task(tells.activity(), async move {
            while let Some(tell) = tells.next().await {
                let error = loop {
                    let route = handlers.routes.get_for_path(tell.target_path());
                    if let Some(handler) = route.as_deref().or(handlers.tells.get()) {
                        break (handler.take_one)(tell, tells.activity()).await;
                    }
                    if handlers.routed_since.get().is_none_or(|since| since.elapsed() > STARTING) {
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
