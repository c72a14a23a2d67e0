//! Each kind of traffic, with its sending and its receiving end.

pub(crate) mod gossip;
pub(crate) mod handlers;
pub(crate) mod rpc;
pub(crate) mod sink;
pub(crate) mod tell;
