//! [`Kind`]: a kind of entity that this node hosts, without its types.

mod lister;

use std::any::type_name;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::lister::Lister;
use super::Region;
use super::counters::Counters;
use super::delivery::Delivery;
use super::entity::{Entity, EntityKind, Instance, StartFailure};
use super::retries::Retries;
use super::serving::{End, serve};
use super::slot::Slot;
use crate::util::tasks::BoxFuture;

/// What an entity takes beside the sizes of its types: tokio's part of its task, its entries in three tables, and the allocator's headers.
const OVERHEAD_BYTES: usize = 448;

pub(super) struct Kind {
    pub(super) name: Arc<str>,
    pub(super) counters: Arc<Counters>,
    /// Set if the application lists keys to start.
    pub(super) lister: Option<Lister>,
    pub(super) manifest: &'static str,
    /// Set for a singleton, which starts without a message.
    pub(super) singleton: Option<Arc<str>>,
    pub(super) hook_timeout: Duration,
    pub(super) retries: Retries,
    /// The memory of one entity, without its task, its path and what its state has on the heap.
    pub(super) bytes: usize,
    pub(super) start: Box<Start>,
}

/// Starts the instance with this fencing number. The error is that of the application.
type Start = dyn Fn(Arc<Region>, Arc<Slot>, u64) -> BoxFuture<'static, Result<Serving, String>>
    + Send
    + Sync;

/// Runs an instance that has started.
pub(super) type Serving = BoxFuture<'static, End>;

impl Kind {
    pub(super) fn new<E, F>(
        settings: &EntityKind,
        singleton: Option<Arc<str>>,
        start: impl Fn(Instance<E>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        E: Entity,
        F: Future<Output = Result<E, StartFailure>> + Send + 'static,
    {
        let hook_timeout = settings.hook_timeout;
        let idle_timeout = if singleton.is_some() { Duration::MAX } else { settings.idle_timeout };
        let serve = move |entity: E, instance| serve(entity, instance, idle_timeout, hook_timeout);
        let instance_bytes = size_of::<F>().max(size_of_result(&serve));
        // An idle mailbox keeps the room for one message.
        let slot_bytes = size_of::<Slot>() + size_of::<Delivery>();
        let bytes = instance_bytes + slot_bytes + OVERHEAD_BYTES;
        let start = Arc::new(start);
        let start = move |region, slot, fence| -> BoxFuture<'static, _> {
            let start = Arc::clone(&start);
            let instance = Instance { region, slot, fence, entity: PhantomData };
            Box::pin(async move {
                let entity = start(instance.clone()).await.map_err(|error| error.to_string())?;
                Ok(Box::pin(serve(entity, instance)) as Serving)
            })
        };
        Self {
            name: settings.name.as_str().into(),
            counters: Arc::default(),
            lister: settings.start_keys.clone().filter(|_| singleton.is_none()).map(Lister::new),
            manifest: type_name::<E::Msg>(),
            singleton,
            hook_timeout,
            retries: Retries::new(),
            bytes,
            start: Box::new(start),
        }
    }
}

fn size_of_result<A, B, R>(_: &impl Fn(A, B) -> R) -> usize {
    size_of::<R>()
}
