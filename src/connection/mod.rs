//! The connection to a peer: who dials, the hello exchange, failure detection, and the tasks of an active link.

pub(crate) mod accept;
pub(crate) mod association;
pub(crate) mod driver;
pub(crate) mod health;
pub(crate) mod hello;
pub(crate) mod hub;
pub(crate) mod input;
pub(crate) mod link_tasks;
pub(crate) mod registry;

use crate::error::AssociationError;
use crate::util::tasks::catch_panic;

/// Runs `task`, and turns a panic into an error.
pub(crate) async fn caught<T, F>(task: impl FnOnce() -> F) -> Result<T, AssociationError>
where
    F: Future<Output = Result<T, AssociationError>>,
{
    let panicked = || Err(AssociationError::Connection("a task of this node panicked".into()));
    catch_panic(task).await.unwrap_or_else(panicked)
}
