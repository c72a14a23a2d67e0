//! Flow control and scheduling for the streams of one connection.
//!
//! Unread data must not wait in quinn, which closes the connection when a stream has over 1024 unread fragments. So a
//! [task] drains every stream into a [buffer] of ours. That disables QUIC's flow control, and messages on the
//! *flow stream* replace it.
//!
//! Every stream has a small base [window], so it moves however little memory the receiver has. Beyond that it spends the connection's
//! [credit]. If the peer gives too little of that, the stream's [tuner] requests a window of its own, which the peer [grants] to a
//! stream that is being read.
//!
//! Lock order: a stream, then quinn's connection, then the [ledger].

mod account;
mod buffer;
mod credit;
mod grants;
mod ledger;
mod reads;
mod reassembly;
mod receive;
mod send;
mod shares;
mod state;
mod stop;
mod task;
mod totals;
mod tuner;
mod window;

pub(super) use receive::Inbound;
pub(crate) use receive::Receiver;
pub(super) use send::Outbound;
pub(crate) use send::Sender;
pub(super) use state::{Flow, FlowTask};
