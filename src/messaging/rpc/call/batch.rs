//! Both ends of a batch: small calls that are ready together share one stream, because a stream each costs a third of their CPU time.
//!
//! Each batch has a new stream, so a lost packet delays no call of another batch. A large response moves to a stream of its own.
//!
//! Beside a backlog, a batch would get only one turn of the link for all of its calls. So the caller begins none then, and the callee
//! moves small responses too.
//!
//! Both ends write copies of messages, which keep their originals until the transport has dropped them. Those hold the permits of
//! their calls.
//!
//! If no other call is in flight, a call is sent at once, on a stream of its own. Raft's calls and calls that take more than
//! 25 ms also get a stream each. So do all calls on a path that is slow or has lost packets lately.

pub(crate) mod client;
pub(crate) mod server;
