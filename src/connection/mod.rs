//! The connection to a peer: who dials, the hello exchange, failure detection, and the tasks of an active link.
//!
//! * `accept` takes incoming connections, and `registry` holds the known peers.
//! * `driver` is the task of one peer. It gets an `input` from other tasks, and shares the `hub` with other drivers.
//! * The driver runs two pure state machines: `association` picks the connection, and `health` is the failure detector.
//! * `redial_pacer` keeps the failure detectors of all peers from dialling at once.
//! * `hello` is the application handshake, after which `link_tasks` reads and writes the connection.

pub(crate) mod accept;
pub(crate) mod association;
pub(crate) mod driver;
pub(crate) mod health;
pub(crate) mod hello;
pub(crate) mod hub;
pub(crate) mod input;
pub(crate) mod link_tasks;
pub(crate) mod redial_pacer;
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
