//! Flow control and scheduling for the streams of one connection.
//!
//! Unread data must not wait in quinn, which closes the connection when a stream has over 1024 unread fragments. So a
//! [task] drains every stream into a [buffer] of ours. That disables QUIC's flow control, and credits on the
//! *flow stream* replace it. A peer without a flow stream is held back by QUIC, so its streams are read on demand.
//!
//! Every stream has a base window. The [tuner] adds to it from the node's [budget].
//!
//! Lock order: a stream, then quinn's connection, then the [ledger].

mod budget;
mod buffer;
mod grants;
mod ledger;
mod reassembly;
mod receive;
mod send;
mod shares;
mod state;
mod stop;
mod task;
mod tuner;

pub(super) use budget::WindowBudget;
pub(super) use receive::Inbound;
pub(crate) use receive::Receiver;
pub(super) use send::Outbound;
pub(crate) use send::Sender;
pub(super) use state::Flow;
pub(super) use task::FlowTask;
