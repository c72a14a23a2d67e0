//! [`Caller`]: what an ask knows of the entity in whose task it is made or awaited.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use super::Region;
use super::route::{Pause, Route};
use crate::cluster::actors::reply_to::STOP_CAUSE;

tokio::task_local! {
    static CALLER: Caller;
}

pub(super) struct Caller {
    region: Arc<Region>,
    path: Arc<str>,
    is_starting: Cell<bool>,
    /// Whether its present step has awaited an ask until the timeout. A *step* is `start`, a handler or `post_stop`.
    has_waited_in_vain: Cell<bool>,
    /// Set if that step has asked its own key.
    pause: RefCell<Option<Pause>>,
}

impl Caller {
    /// Makes `task` that of the entity at `path`.
    pub(super) fn scope<F: Future>(
        region: Arc<Region>,
        path: Arc<str>,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let caller = Self {
            region,
            path,
            is_starting: Cell::new(false),
            has_waited_in_vain: Cell::new(false),
            pause: RefCell::new(None),
        };
        CALLER.scope(caller, STOP_CAUSE.scope(Cell::new(None), task))
    }

    pub(super) fn begin_start() {
        CALLER.with(|caller| caller.is_starting.set(true));
        STOP_CAUSE.with(|cause| cause.set(None));
    }

    /// Returns whether the step has awaited an ask until its timeout.
    pub(super) fn end_step() -> bool {
        CALLER.with(|caller| {
            caller.is_starting.set(false);
            caller.pause.take();
            caller.has_waited_in_vain.take()
        })
    }

    /// Each `ReplyTo` that the instance drops from now on tells its asker `why` the instance stops.
    pub(super) fn explain_stop(why: &'static str) {
        STOP_CAUSE.with(|cause| cause.set(Some(why)));
    }

    pub(super) fn is_starting() -> bool {
        CALLER.try_with(|caller| caller.is_starting.get()).unwrap_or(false)
    }

    /// Whether this is the task of the entity to which `route` leads.
    pub(super) fn is_target_of(region: &Arc<Region>, route: &Route) -> bool {
        let is_target = |it: &Self| it.path == route.path && Arc::ptr_eq(&it.region, region);
        CALLER.try_with(is_target).unwrap_or(false)
    }

    /// Keeps further messages on the entity's own `route` until the present step ends. It could not handle them sooner, and there
    /// they can still be taken back.
    pub(super) fn pause_own(route: &Arc<Route>) {
        CALLER.with(|caller| _ = caller.pause.borrow_mut().get_or_insert_with(|| route.pause()));
    }

    /// An ask of the entity at the path `asked` has timed out in this task.
    pub(super) fn on_timeout(asked: &str) {
        let _no_entity = CALLER.try_with(|caller| {
            caller.has_waited_in_vain.set(true);
            if caller.region.node.may_log(std::time::Instant::now()) {
                tracing::warn!(
                    entity = ?caller.path,
                    ?asked,
                    "an entity has waited for an ask until its timeout, and has handled no message meanwhile: the two may be waiting for each other"
                );
            }
        });
    }
}
