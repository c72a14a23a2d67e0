//! Helpers that know nothing of the transport.
//!
//! * `tasks` has threads, panics and deadlines, and `yielding` keeps busy tasks from holding their thread.
//! * `standby` runs vital tasks on a thread while their runtime is late.
//! * `sync` has locks without poisoning, and `byte_semaphore` limits bytes in flight.
//! * `lists` prunes lists of weak references.
//! * `runs` is a set of sequence numbers, and `sharded_map` a hash map that grows without a pause.
//! * `backoff` spreads retries.
//! * `hash` is the same in every build, and so are the numbers of `random`.
//! * `files` creates files for their owner only.
//! * `text` escapes and truncates text.
//! * `logging` serves programs that use `log`.

pub(crate) mod backoff;
pub(crate) mod byte_semaphore;
pub(crate) mod files;
pub(crate) mod hash;
pub(crate) mod lists;
pub(crate) mod logging;
pub(crate) mod random;
pub(crate) mod runs;
pub(crate) mod sharded_map;
pub(crate) mod standby;
pub(crate) mod sync;
pub(crate) mod tasks;
pub(crate) mod text;
pub(crate) mod yielding;
