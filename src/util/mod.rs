//! Helpers that know nothing of the transport.
//!
//! * `tasks` has threads, panics, deadlines and cooperative yielding.
//! * `sync` has locks that ignore poisoning.
//! * `text` escapes and truncates text.
//! * `logging` serves programs that use `log`.

pub(crate) mod logging;
pub(crate) mod sync;
pub(crate) mod tasks;
pub(crate) mod text;
