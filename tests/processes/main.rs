//! Nodes in processes of their own, that are killed, stopped, flooded and drained; and crowds of them.
//! What each test measured is printed (`--nocapture`).
#![cfg(target_os = "linux")]

#[path = "../kit/child.rs"]
mod child;
mod crowd;
mod drain;
#[path = "../kit/events.rs"]
mod events;
mod flood;
#[path = "../kit/folder.rs"]
mod folder;
#[path = "../kit/identity.rs"]
mod identity;
mod killed;
mod leaks;
mod ledger;
mod message;
mod mixed;
#[path = "../kit/port.rs"]
mod port;
mod process;
mod setup;
mod spoofed;
mod stopped;
#[path = "../kit/until.rs"]
mod until;

/// Tells how much is allocated; what is resident also holds what the allocator keeps.
#[global_allocator]
static ALLOCATED: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;
