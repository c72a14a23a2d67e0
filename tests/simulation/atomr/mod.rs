//! atomr clusters: their membership, with `Cluster` and with atomr's daemon, and their actors.
//!
//! ```text
//! CLUSTER_QUIC_FIRST_SEED=1000 CLUSTER_QUIC_SEEDS=500 cargo test --all-features --test simulation atomr::schedules::generated
//! ```
//!
//! * `world` starts nodes, and checks what must hold at every moment. `log` has what each node has published.
//! * `cluster`, `founding`, `supervised`, `admission`, `formats` and `daemons` have single scenarios of membership, and
//!   `actors`, `asks`, `fates`, `lifecycle`, `mailboxes` and `watches` those of actors.
//! * `entities` and `moves` have those of entities, whose `accounts` keep a ledger. `overload`, `hooks` and `causes` put `puppets` under stress.
//!   `timers` has the work that they do without a message, and `clients` the senders that are no members.
//! * `schedules` draws random scenarios, in which actors run a `workload` beside the accounts.

mod accounts;
mod actors;
mod admission;
mod asks;
mod causes;
mod clients;
mod cluster;
mod daemons;
mod entities;
mod fates;
mod fences;
mod formats;
mod founding;
mod hooks;
mod lifecycle;
mod log;
mod mailboxes;
mod moves;
mod overload;
mod partitions;
mod puppets;
mod schedules;
mod supervised;
mod timers;
mod watches;
mod workload;
mod world;

use std::time::Duration;

use kit::seeds;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Runs a scenario with `count` seeds, which shift the nodes' timers against each other.
fn repeat(test: &str, count: u64, scenario: impl AsyncFn(u64) + Sync) {
    let run = |seed| seeds::simulate(async || scenario(seed).await);
    seeds::over_seeds(test, count, run, |_| String::new());
}
