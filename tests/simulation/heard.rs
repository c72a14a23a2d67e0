//! Records the gossip that a node receives, and its own lost tells that come back.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster_quic::Address;
use cluster_quic::observability::{DeadLetter, LostReason};
use cluster_quic::raw::Gossip;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::sink::{Record, read};

/// A gossip message that says who sent it, and when.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Talk {
    pub(crate) incarnation: u64,
    /// The number among all gossip of that life.
    pub(crate) number: u64,
    /// When it was sent, since the beginning of the simulation.
    pub(crate) sent: Duration,
}

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records received gossip, and checks its order. Each message must arrive at most once and in order, and none
/// after one from a later life of the sender, because gossip is never sent again.
#[derive(Default)]
pub(crate) struct Ears(Mutex<Heard>);

#[derive(Default)]
struct Heard {
    /// The life and number of the last message from each sender.
    last: BTreeMap<Address, (u64, u64)>,
    delays: Vec<Duration>,
    wrong: Vec<String>,
}

impl Ears {
    /// Receives gossip until the node is gone.
    pub(crate) async fn listen(&self, mut inbox: mpsc::Receiver<Gossip<Talk>>, begin: Instant) {
        while let Some(Gossip { from, message, .. }) = inbox.recv().await {
            let mut heard = lock(&self.0);
            let now = (message.incarnation, message.number);
            let before = heard.last.insert(from.clone(), now).unwrap_or_default();
            if before >= now {
                heard.wrong.push(format!("{message:?} from {from} after {before:?}"));
            }
            heard.delays.push(begin.elapsed().saturating_sub(message.sent));
        }
    }

    /// Returns the life and number of the last message from a node.
    pub(crate) fn last(&self, from: &Address) -> (u64, u64) {
        lock(&self.0).last.get(from).copied().unwrap_or_default()
    }

    pub(crate) fn wrong(&self) -> Vec<String> {
        lock(&self.0).wrong.clone()
    }

    /// Returns how long each message took.
    pub(crate) fn delays(&self) -> Vec<Duration> {
        lock(&self.0).delays.clone()
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).delays.clear();
    }
}

/// The lost tells that came back to their sender.
#[derive(Default)]
pub(crate) struct Letters(Mutex<Returned>);

#[derive(Default)]
struct Returned {
    counts: Vec<(Address, LostReason, u64)>,
    /// The tells that came back as never sent.
    unsent: Vec<(Address, Record)>,
}

impl Letters {
    pub(crate) fn take(&self, letter: DeadLetter<'_>) {
        let DeadLetter { to, tell, reason, sent, .. } = letter;
        let mut returned = lock(&self.0);
        let same = |(a, r, _): &(Address, LostReason, u64)| (a, *r) == (to, reason);
        match returned.counts.iter().position(same) {
            Some(at) => returned.counts[at].2 += 1,
            None => returned.counts.push((to.clone(), reason, 1)),
        }
        if !sent {
            returned.unsent.push((to.clone(), read(&tell)));
        }
    }

    pub(crate) fn count(&self, to: &Address, reason: LostReason) -> u64 {
        let returned = lock(&self.0);
        let same = |(a, r, _): &&(Address, LostReason, u64)| (a, *r) == (to, reason);
        returned.counts.iter().find(same).map_or(0, |(_, _, count)| *count)
    }

    /// Waits in real time until `expected` tells have come back, because the hook runs on another thread. Returns
    /// their number.
    pub(crate) fn count_up_to(&self, expected: u64, to: &Address, reason: LostReason) -> u64 {
        let begin = std::time::Instant::now();
        while self.count(to, reason) < expected && begin.elapsed().as_secs() < 20 {
            std::thread::yield_now();
        }
        self.count(to, reason)
    }

    pub(crate) fn unsent(&self) -> Vec<(Address, Record)> {
        lock(&self.0).unsent.clone()
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).unsent.clear();
    }
}
