//! Limits how many incoming connections may be in their handshake or hello exchange: in all, and from one host.
//!
//! A connection that says nothing keeps its slot for seconds. So that one host cannot keep the others out, a
//! newcomer gets the busiest host's oldest slot if all are taken. An attacker therefore needs as many hosts as
//! there are slots.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::backend::host;
use crate::backend::quic::MAX_INCOMING;
use crate::util::sync::Mutex;

/// How many incoming connections may be in their handshake or hello exchange.
pub(crate) const MAX_HANDSHAKES: usize = 256;

/// How many of them may be from one host.
const MAX_OF_HOST: usize = MAX_HANDSHAKES / 2;

#[derive(Default, Clone)]
pub(crate) struct Handshakes(Arc<Shared>);

/// Connections whose host has its share. If they were ignored, peers behind one address would back off exponentially and
/// in step, and each wave would admit only one share.
pub(crate) struct Backlog {
    capacity: Arc<Semaphore>,
    /// Only the oldest connection asks for a slot.
    turnstile: Arc<Semaphore>,
}

/// A connection in the [`Backlog`].
pub(crate) struct Queued {
    _capacity: OwnedSemaphorePermit,
    turnstile: Arc<Semaphore>,
}

impl Backlog {
    pub(crate) fn new() -> Self {
        // The rest of the backend's queue stays free for other hosts.
        let [capacity, turnstile] =
            [MAX_INCOMING - MAX_HANDSHAKES, 1].map(|n| Semaphore::new(n).into());
        Self { capacity, turnstile }
    }

    pub(crate) fn join(&self) -> Option<Queued> {
        let capacity = Arc::clone(&self.capacity).try_acquire_owned().ok()?;
        Some(Queued { _capacity: capacity, turnstile: Arc::clone(&self.turnstile) })
    }
}

impl Queued {
    /// Waits until the host may have another slot. Cancel-safe.
    pub(crate) async fn acquire(self, handshakes: &Handshakes, origin: Option<IpAddr>) -> Slot {
        let _turn = self.turnstile.acquire().await;
        loop {
            let freed = handshakes.0.freed.notified();
            if let Some(slot) = handshakes.acquire(origin).await {
                return slot;
            }
            freed.await;
        }
    }
}

#[derive(Default)]
struct Shared {
    slots: Mutex<Slots>,
    /// Notified when a slot is free again.
    freed: Notify,
}

#[derive(Default)]
struct Slots {
    taken: usize,
    /// How many slots were given out so far. Each gets the next number.
    given: u64,
    /// The slots of each host by number, so the oldest comes first. Dropping the sender takes the slot away.
    hosts: BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
}

/// A slot for one incoming connection. Dropping it makes the slot free.
pub(crate) struct Slot {
    shared: Arc<Shared>,
    number: u64,
    host: Option<Host>,
}

struct Host {
    ip: IpAddr,
    /// Completes when the slot is taken away.
    kept: oneshot::Receiver<()>,
}

enum Decision {
    /// The slot's number, and the host that gets it.
    Admit(u64, Option<Host>),
    /// The host has its share. The connection may try again later.
    Defer,
    /// Wait until a slot is free.
    Wait,
}

impl Handshakes {
    /// Gets a slot for a connection from `origin`; `None` if that host already has its share. Waits if all slots
    /// are taken and no host has more than one. Cancel-safe.
    pub(crate) async fn acquire(&self, origin: Option<IpAddr>) -> Option<Slot> {
        let ip = origin.map(host);
        loop {
            let freed = self.0.freed.notified();
            let decision = self.0.slots.lock().decide(ip);
            match decision {
                Decision::Admit(number, host) => {
                    return Some(Slot { shared: Arc::clone(&self.0), number, host });
                }
                Decision::Defer => return None,
                Decision::Wait => freed.await,
            }
        }
    }
}

impl Slot {
    /// The host that has the slot.
    pub(crate) fn host(&self) -> Option<IpAddr> {
        self.host.as_ref().map(|host| host.ip)
    }

    /// Waits until the slot is taken away for another host. Cancel-safe.
    pub(crate) async fn taken_away(&mut self) {
        match &mut self.host {
            Some(host) => drop((&mut host.kept).await),
            None => pending().await,
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.shared.slots.lock().give_back(self.number, self.host.as_ref().map(|host| host.ip));
        self.shared.freed.notify_waiters();
    }
}

impl Slots {
    fn decide(&mut self, ip: Option<IpAddr>) -> Decision {
        let of_host = ip.and_then(|ip| self.hosts.get(&ip)).map_or(0, BTreeMap::len);
        if of_host >= MAX_OF_HOST {
            return Decision::Defer;
        }
        if self.taken >= MAX_HANDSHAKES && !(ip.is_some() && self.evict(of_host)) {
            // A connection that waits holds up those behind it. So a host that has a slot already does not wait.
            return if of_host > 0 { Decision::Defer } else { Decision::Wait };
        }
        self.taken += 1;
        self.given += 1;
        let host = ip.map(|ip| {
            let (keep, kept) = oneshot::channel();
            self.hosts.entry(ip).or_default().insert(self.given, keep);
            Host { ip, kept }
        });
        Decision::Admit(self.given, host)
    }

    /// Evicts the busiest host's oldest handshake, if that host still has at least as many as the newcomer's.
    /// `of_host`: how many the newcomer's host has now.
    fn evict(&mut self, of_host: usize) -> bool {
        let most = self.hosts.values_mut().max_by_key(|slots| slots.len());
        let Some(most) = most.filter(|most| most.len() > of_host + 1) else { return false };
        self.taken -= 1;
        most.pop_first().is_some()
    }

    fn give_back(&mut self, number: u64, ip: Option<IpAddr>) {
        let Some(ip) = ip else {
            self.taken -= 1;
            return;
        };
        let Some(of_host) = self.hosts.get_mut(&ip) else { return };
        // A slot that was taken away is already counted as free.
        if of_host.remove(&number).is_some() {
            self.taken -= 1;
        }
        if of_host.is_empty() {
            self.hosts.remove(&ip);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    async fn take(handshakes: &Handshakes, ip: &str) -> Option<Slot> {
        let slot = handshakes.acquire(Some(ip.parse().unwrap()));
        timeout(Duration::from_secs(5), slot).await.expect("a decision")
    }

    async fn waits(handshakes: &Handshakes, origin: Option<IpAddr>) -> bool {
        timeout(Duration::from_millis(1), handshakes.acquire(origin)).await.is_err()
    }

    /// Whether a slot was taken away.
    fn is_lost(slot: &mut Slot) -> bool {
        let closed =
            |host: &mut Host| host.kept.try_recv() == Err(oneshot::error::TryRecvError::Closed);
        slot.host.as_mut().is_some_and(closed)
    }

    #[tokio::test]
    async fn one_host_gets_half_of_the_slots_at_most() {
        let handshakes = Handshakes::default();
        let mut slots = Vec::new();
        while let Some(slot) = take(&handshakes, "192.0.2.1").await {
            slots.push(slot);
        }
        assert_eq!(slots.len(), MAX_OF_HOST);
        assert!(take(&handshakes, "::ffff:192.0.2.1").await.is_none(), "the same host in IPv6");
        slots.remove(0);
        slots.push(take(&handshakes, "192.0.2.1").await.expect("a slot is free again"));
        drop(slots);
        assert!(handshakes.0.slots.lock().hosts.is_empty(), "hosts are forgotten");
        assert_eq!(handshakes.0.slots.lock().taken, 0);
    }

    #[tokio::test]
    async fn hosts_with_many_slots_lose_their_oldest_ones_to_others() {
        let handshakes = Handshakes::default();
        let mut hostile = Vec::new();
        for n in 0..MAX_HANDSHAKES {
            let slot = take(&handshakes, ["192.0.2.1", "192.0.2.2"][n % 2]).await;
            hostile.push(slot.expect("a slot"));
        }
        let mut others = Vec::new();
        for n in 0..20 {
            others.push(
                take(&handshakes, &format!("198.51.100.{n}")).await.expect("a slot is freed"),
            );
            assert_eq!(handshakes.0.slots.lock().taken, MAX_HANDSHAKES);
        }
        timeout(Duration::from_secs(1), hostile[0].taken_away()).await.expect("the oldest");
        let lost = hostile.iter_mut().map(is_lost).take_while(|lost| *lost).count();
        assert_eq!((lost, hostile.iter_mut().map(is_lost).filter(|lost| *lost).count()), (20, 20));
        assert!(!others.iter_mut().any(is_lost));
        // The first hosts cannot take these slots back.
        assert!(take(&handshakes, "192.0.2.1").await.is_none());
        assert!(!others.iter_mut().any(is_lost));
        drop((hostile, others));
        assert_eq!(handshakes.0.slots.lock().taken, 0);
        assert!(handshakes.0.slots.lock().hosts.is_empty());
    }

    #[tokio::test]
    async fn a_host_without_a_slot_waits_if_no_host_has_more_than_one() {
        let handshakes = Handshakes::default();
        let ip = |n: usize| Some(IpAddr::from([198, 51, (n / 200) as u8, (n % 200) as u8]));
        let mut slots = Vec::new();
        for n in 0..MAX_HANDSHAKES {
            slots.push(handshakes.acquire(ip(n)).await.expect("a slot"));
        }
        assert!(handshakes.acquire(ip(0)).await.is_none(), "it has one");
        assert!(waits(&handshakes, ip(MAX_HANDSHAKES)).await);
        let next = handshakes.acquire(ip(MAX_HANDSHAKES));
        let (next, ()) = tokio::join!(next, async { drop(slots.pop()) });
        assert!(next.is_some());
    }

    #[tokio::test]
    async fn an_ipv6_site_is_one_host_and_connections_without_a_host_have_no_limit_of_their_own() {
        let handshakes = Handshakes::default();
        let mut slots = Vec::new();
        for n in 0..MAX_OF_HOST {
            slots.push(take(&handshakes, &format!("2001:db8:1:{n:x}::1")).await.expect("a slot"));
        }
        assert!(take(&handshakes, "2001:db8:1:ffff::1").await.is_none());
        assert!(take(&handshakes, "2001:db8:2::1").await.is_some());
        while slots.len() < MAX_HANDSHAKES {
            slots.push(handshakes.acquire(None).await.expect("a slot"));
        }
        assert!(waits(&handshakes, None).await);
        slots.pop();
        assert!(!waits(&handshakes, None).await);
    }
}
