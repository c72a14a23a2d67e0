//! Nodes in processes of their own, that are killed, stopped, flooded and drained; and crowds of them.
//! What each test measured is printed (`--nocapture`).
#![cfg(target_os = "linux")]

mod actors;
mod bound;
mod container;
mod crashed_clients;
mod crowd;
mod drain;
mod flood;
mod heap;
mod killed;
mod leaks;
mod ledger;
mod log_facade;
mod message;
mod mixed;
mod oversized;
mod process;
mod setup;
mod spoofed;
mod stopped;

/// Tells how much is allocated; what is resident also holds what the allocator keeps.
#[global_allocator]
static ALLOCATED: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;
