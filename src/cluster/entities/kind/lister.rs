//! [`Lister`]: starts the keys that the application lists, on the member that owns them.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::Notify;
use tokio::task::coop;
use tokio::time::timeout;

use super::Kind;
use crate::cluster::entities::Region;
use crate::cluster::entities::entity::KeyList;
use crate::cluster::entities::naming;
use crate::cluster::entities::placement::Key;
use crate::cluster::entities::serving::text_of;
use crate::telemetry::event::Interruption;
use crate::util::backoff::jittered;
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};

/// How long the first listing waits for a handover. One long handler elsewhere must not keep all other keys from starting.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);

/// The longest pause before the keys are listed again after a failure. It doubles each time.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(16);

pub(in crate::cluster::entities) struct Lister {
    list: KeyList,
    /// Has a permit if this member may own further keys.
    pub(in crate::cluster::entities) gained: Notify,
    /// Has a permit if a key that should run does not.
    pub(in crate::cluster::entities) failed: Notify,
}

impl Lister {
    pub(in crate::cluster::entities) fn new(list: KeyList) -> Self {
        Self { list, gained: Notify::new(), failed: Notify::new() }
    }

    /// Runs until the member leaves or ends.
    pub(in crate::cluster::entities) async fn run(region: Arc<Region>, kind: Arc<Kind>) {
        let Some(lister) = &kind.lister else { return };
        tokio::select! {
            biased;
            () = region.host.until(|| region.host.is_closed()) => {}
            () = lister.keep_listing(&region, &kind) => {}
        }
    }

    async fn keep_listing(&self, region: &Region, kind: &Arc<Kind>) {
        let host = &region.host;
        let handed_over = || host.until(|| host.is_handover_complete());
        let mut backoff = MIN_BACKOFF;
        let mut is_complete = true;
        loop {
            tokio::select! {
                biased;
                () = self.gained.notified() => backoff = MIN_BACKOFF,
                // The last handler of an old owner may have stored a further key.
                () = handed_over(), if !is_complete => {}
                () = self.failed.notified() => {
                    let _ = timeout(jittered(backoff, &mut region.node.random()), self.gained.notified()).await;
                    backoff = MAX_BACKOFF.min(2 * backoff);
                }
            }
            is_complete = timeout(HANDOVER_WAIT, handed_over()).await.is_ok();
            if let Err(error) = self.start_keys(region, kind).await {
                let error = escape_truncated(&error, MAX_ERROR_BYTES);
                tracing::warn!(kind = &*kind.name, %error, "cannot start the listed keys, and will try again");
                self.failed.notify_one();
            }
        }
    }

    async fn start_keys(&self, region: &Region, kind: &Arc<Kind>) -> Result<(), String> {
        let listing =
            async { region.host.hook_timer.run(kind.hook_timeout, pin!(self.list.call())).await };
        let keys = match AssertUnwindSafe(listing).catch_unwind().await {
            Ok(Some(keys)) => keys.map_err(|error| error.to_string())?,
            Ok(None) => {
                return Err("their list has taken longer than `EntityKind::hook_timeout`".into());
            }
            Err(panic) => return Err(format!("their list has panicked: {}", text_of(&*panic))),
        };
        let mut without_memory = 0;
        for key in keys {
            coop::consume_budget().await;
            match naming::path(&kind.name, &key) {
                Ok(path) if region.host.want(region, kind, &path, Key::new(&kind.name, &path)) => {}
                Ok(_) => without_memory += 1,
                Err(_) => region.host.interruptions.note(&kind.name, Interruption::KeyTooLong),
            }
        }
        match without_memory {
            0 => Ok(()),
            count => Err(format!("`total_memory` has no room for {count} of them")),
        }
    }
}
