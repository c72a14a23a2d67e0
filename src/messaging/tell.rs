//! Tells, from the sender's call to the receiver's handler. Their queues and positions are state of the [peer](crate::peer).
//!
//! Where the CPU time goes:
//!
//! * **Small tells** spend their time in hashing, locking, encoding and dispatch (`cargo bench --bench micro`).
//! * **Tells of 1 KiB and more** spend their time in encryption, the kernel and copies. Each of the three takes a tenth to a
//!   third of a `perf` profile.

pub(crate) mod acks;
pub(crate) mod dead_letters;
pub(crate) mod flush;
pub(crate) mod hand_over;
pub(crate) mod handler;
mod intercept;
pub(crate) mod read;
pub(crate) mod received;
pub(crate) mod routes;
pub(crate) mod send;
#[cfg(test)]
mod tests;
pub(crate) mod threads;
