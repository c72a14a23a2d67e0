//! Locks without poisoning.
//!
//! A node survives a panic in a handler or a task, so a panic must not spread to every later user of a lock.
//! Code that holds one must leave its data valid wherever it can panic.

pub(crate) use parking_lot::{Mutex, MutexGuard, RwLock};
pub(super) use tokio::sync::Semaphore;
