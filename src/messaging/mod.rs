//! Each kind of traffic, with its sending and its receiving end.
//!
//! * `rpc` has calls, byte streams, subscriptions and typed streams.
//! * `tell` and `gossip` have the traffic of the lanes, and `sink` has the raw receivers for both.
//! * `mailbox` has the tells that wait for an actor or an entity.
//! * `handlers` holds all handlers of a node.

pub(crate) mod gossip;
pub(crate) mod handlers;
pub(crate) mod mailbox;
pub(crate) mod rpc;
pub(crate) mod sink;
pub(crate) mod tell;
