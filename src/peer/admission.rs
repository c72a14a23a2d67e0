//! Limits how many incoming connections may be in their handshake or greeting: in all, and from one host.
//!
//! A connection that says nothing keeps its place for seconds. So that one host cannot keep the others out, a
//! newcomer gets the busiest host's oldest place if all are taken. An attacker therefore needs as many hosts as
//! there are places.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::link::quic::MAX_INCOMING;

/// How many incoming connections may be in their handshake or greeting.
pub(crate) const MAX_GREETING: usize = 256;

/// How many of them may be from one host.
const MAX_OF_HOST: usize = MAX_GREETING / 2;

#[derive(Default, Clone)]
pub(crate) struct Greetings(Arc<Shared>);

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
            [MAX_INCOMING - MAX_GREETING, 1].map(|n| Semaphore::new(n).into());
        Self { capacity, turnstile }
    }

    pub(crate) fn join(&self) -> Option<Queued> {
        let capacity = Arc::clone(&self.capacity).try_acquire_owned().ok()?;
        Some(Queued { _capacity: capacity, turnstile: Arc::clone(&self.turnstile) })
    }
}

impl Queued {
    /// Waits until the host may have another slot. Cancel-safe.
    pub(crate) async fn place(self, greetings: &Greetings, origin: Option<IpAddr>) -> Place {
        let _turn = self.turnstile.acquire().await;
        loop {
            let freed = greetings.0.freed.notified();
            if let Some(place) = greetings.place(origin).await {
                return place;
            }
            freed.await;
        }
    }
}

#[derive(Default)]
struct Shared {
    places: Mutex<Places>,
    /// Notified when a place is free again.
    freed: Notify,
}

#[derive(Default)]
struct Places {
    taken: usize,
    /// How many places were given out so far. Each gets the next number.
    given: u64,
    /// The places of each host by number, so the oldest comes first. Dropping the sender takes the place away.
    hosts: HashMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
}

/// A place for one incoming connection. Dropping it makes the place free.
pub(crate) struct Place {
    shared: Arc<Shared>,
    number: u64,
    host: Option<Host>,
}

struct Host {
    ip: IpAddr,
    /// Completes when the place is taken away.
    kept: oneshot::Receiver<()>,
}

enum Answer {
    /// The place's number, and the host that gets it.
    Take(u64, Option<Host>),
    /// The host has its share. The connection may try again later.
    PutOff,
    /// Wait until a place is free.
    Wait,
}

impl Greetings {
    /// Gets a place for a connection from `origin`; `None` if that host already has its share. Waits if all places
    /// are taken and no host has more than one. Cancel-safe.
    pub(crate) async fn place(&self, origin: Option<IpAddr>) -> Option<Place> {
        let ip = origin.map(host);
        loop {
            let freed = self.0.freed.notified();
            tokio::pin!(freed);
            freed.as_mut().enable();
            let answer = self.0.lock().ask(ip);
            match answer {
                Answer::Take(number, host) => {
                    return Some(Place { shared: Arc::clone(&self.0), number, host });
                }
                Answer::PutOff => return None,
                Answer::Wait => freed.await,
            }
        }
    }
}

impl Place {
    /// The host that has the place.
    pub(crate) fn host(&self) -> Option<IpAddr> {
        self.host.as_ref().map(|host| host.ip)
    }

    /// Waits until the place is taken away for another host. Cancel-safe.
    pub(crate) async fn taken_away(&mut self) {
        match &mut self.host {
            Some(host) => drop((&mut host.kept).await),
            None => pending().await,
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shared.lock().give_back(self.number, self.host.as_ref().map(|host| host.ip));
        self.shared.freed.notify_waiters();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    fn ask(&mut self, ip: Option<IpAddr>) -> Answer {
        let of_host = ip.and_then(|ip| self.hosts.get(&ip)).map_or(0, BTreeMap::len);
        if of_host >= MAX_OF_HOST {
            return Answer::PutOff;
        }
        if self.taken >= MAX_GREETING && !(ip.is_some() && self.make_room(of_host)) {
            // A connection that waits holds up those behind it. So a host that has a place already does not wait.
            return if of_host > 0 { Answer::PutOff } else { Answer::Wait };
        }
        self.taken += 1;
        self.given += 1;
        let host = ip.map(|ip| {
            let (keep, kept) = oneshot::channel();
            self.hosts.entry(ip).or_default().insert(self.given, keep);
            Host { ip, kept }
        });
        Answer::Take(self.given, host)
    }

    /// Evicts the busiest host's oldest greeting, if that host still has at least as many as the newcomer's.
    /// `of_host`: how many the newcomer's host has now.
    fn make_room(&mut self, of_host: usize) -> bool {
        let most = self.hosts.values_mut().max_by_key(|places| places.len());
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
        // A place that was taken away is already counted as free.
        if of_host.remove(&number).is_some() {
            self.taken -= 1;
        }
        if of_host.is_empty() {
            self.hosts.remove(&ip);
        }
    }
}

/// What counts as one host. In IPv6 this is a whole /48 network, because one site may own all addresses in it.
fn host(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => {
            let [a, b, c, ..] = ip.segments();
            Ipv6Addr::new(a, b, c, 0, 0, 0, 0, 0).into()
        }
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    async fn take(greetings: &Greetings, ip: &str) -> Option<Place> {
        let place = greetings.place(Some(ip.parse().unwrap()));
        timeout(Duration::from_secs(5), place).await.expect("an answer")
    }

    async fn waits(greetings: &Greetings, origin: Option<IpAddr>) -> bool {
        timeout(Duration::from_millis(1), greetings.place(origin)).await.is_err()
    }

    /// Whether a place was taken away.
    fn is_lost(place: &mut Place) -> bool {
        let closed =
            |host: &mut Host| host.kept.try_recv() == Err(oneshot::error::TryRecvError::Closed);
        place.host.as_mut().is_some_and(closed)
    }

    #[tokio::test]
    async fn one_host_gets_half_of_the_places_at_most() {
        let greetings = Greetings::default();
        let mut places = Vec::new();
        while let Some(place) = take(&greetings, "192.0.2.1").await {
            places.push(place);
        }
        assert_eq!(places.len(), MAX_OF_HOST);
        assert!(take(&greetings, "::ffff:192.0.2.1").await.is_none(), "the same host in IPv6");
        places.remove(0);
        places.push(take(&greetings, "192.0.2.1").await.expect("a place is free again"));
        drop(places);
        assert!(greetings.0.lock().hosts.is_empty(), "hosts are forgotten");
        assert_eq!(greetings.0.lock().taken, 0);
    }

    #[tokio::test]
    async fn hosts_with_many_places_lose_their_oldest_ones_to_others() {
        let greetings = Greetings::default();
        let mut hostile = Vec::new();
        for n in 0..MAX_GREETING {
            let place = take(&greetings, ["192.0.2.1", "192.0.2.2"][n % 2]).await;
            hostile.push(place.expect("room"));
        }
        let mut others = Vec::new();
        for n in 0..20 {
            others.push(take(&greetings, &format!("198.51.100.{n}")).await.expect("room is made"));
            assert_eq!(greetings.0.lock().taken, MAX_GREETING);
        }
        timeout(Duration::from_secs(1), hostile[0].taken_away()).await.expect("the oldest");
        let lost = hostile.iter_mut().map(is_lost).take_while(|lost| *lost).count();
        assert_eq!((lost, hostile.iter_mut().map(is_lost).filter(|lost| *lost).count()), (20, 20));
        assert!(!others.iter_mut().any(is_lost));
        // The first hosts cannot take these places back.
        assert!(take(&greetings, "192.0.2.1").await.is_none());
        assert!(!others.iter_mut().any(is_lost));
        drop((hostile, others));
        assert_eq!(greetings.0.lock().taken, 0);
        assert!(greetings.0.lock().hosts.is_empty());
    }

    #[tokio::test]
    async fn a_host_without_a_place_waits_if_no_host_has_more_than_one() {
        let greetings = Greetings::default();
        let ip = |n: usize| Some(IpAddr::from([198, 51, (n / 200) as u8, (n % 200) as u8]));
        let mut places = Vec::new();
        for n in 0..MAX_GREETING {
            places.push(greetings.place(ip(n)).await.expect("room"));
        }
        assert!(greetings.place(ip(0)).await.is_none(), "it has one");
        assert!(waits(&greetings, ip(MAX_GREETING)).await);
        let next = greetings.place(ip(MAX_GREETING));
        let (next, ()) = tokio::join!(next, async { drop(places.pop()) });
        assert!(next.is_some());
    }

    #[tokio::test]
    async fn an_ipv6_site_is_one_host_and_connections_without_a_host_have_no_limit_of_their_own() {
        let greetings = Greetings::default();
        let mut places = Vec::new();
        for n in 0..MAX_OF_HOST {
            places.push(take(&greetings, &format!("2001:db8:1:{n:x}::1")).await.expect("room"));
        }
        assert!(take(&greetings, "2001:db8:1:ffff::1").await.is_none());
        assert!(take(&greetings, "2001:db8:2::1").await.is_some());
        while places.len() < MAX_GREETING {
            places.push(greetings.place(None).await.expect("room"));
        }
        assert!(waits(&greetings, None).await);
        places.pop();
        assert!(!waits(&greetings, None).await);
    }
}
