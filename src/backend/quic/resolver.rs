//! Looks up a peer's socket addresses.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use tokio::sync::{Semaphore, SetOnce};
use tokio::time::Instant;

use crate::config::seeded::Hosts;
use crate::error::{AssociationError, NO_SUCH_NAME};
use crate::util::standby::cover;
use crate::util::standby::time::timeout;
use crate::util::sync::Mutex;
use crate::util::tasks::on_thread;
use crate::wire::address::Address;

/// How many host names are looked up at the same time. A resolver that hangs blocks a thread for up to half a minute.
const LOOK_UPS: usize = 64;

pub(super) struct Resolver {
    /// One permit for each lookup that may still begin.
    turns: Arc<Semaphore>,
    /// The lookups whose result no dial has got yet. If a dial is cancelled, the next one gets it: if the first name server is
    /// dead, every lookup may take longer than a dial.
    look_ups: Mutex<HashMap<String, Arc<LookUp>>>,
    /// Replaces DNS.
    hosts: Option<Hosts>,
}

/// When a lookup has ended, and what it has found.
type LookUp = SetOnce<(Instant, Result<Vec<SocketAddr>, String>)>;

/// How long late addresses count, and a late failure.
const LATE: Duration = Duration::from_secs(60);
const LATE_FAILURE: Duration = Duration::from_secs(10);

impl Resolver {
    pub(super) fn new(hosts: Option<Hosts>) -> Self {
        Self { turns: Arc::new(Semaphore::new(LOOK_UPS)), look_ups: Mutex::default(), hosts }
    }

    /// Finds the peer's socket addresses. Leaves out those that this node's own address cannot reach.
    pub(super) async fn resolve(
        &self,
        peer: &Address,
        local: Option<SocketAddr>,
        limit: Duration,
    ) -> Result<Vec<SocketAddr>, AssociationError> {
        let failed =
            |reason: String| AssociationError::Resolve { host: peer.host().into(), reason };
        let found: Vec<_> = match (peer.host().parse(), &self.hosts) {
            (Ok(ip), _) => vec![SocketAddr::new(ip, peer.port())],
            (Err(_), Some(hosts)) => {
                let found =
                    hosts.resolve(peer.host()).ok_or_else(|| failed("DNS is down".into()))?;
                found.into_iter().map(|ip| SocketAddr::new(ip, peer.port())).collect()
            }
            (Err(_), None) => {
                let host = peer.host().to_owned();
                let look_up = move || look_up(&host);
                let found = timeout(limit, self.addresses(peer.host().into(), look_up)).await;
                let found = found.unwrap_or_else(|_| Err("no response from DNS yet".into()));
                let found = found.map_err(failed)?.into_iter();
                let with_port = |mut at: SocketAddr| {
                    at.set_port(peer.port());
                    at
                };
                found.map(with_port).collect()
            }
        };
        // A socket that is bound to no certain address of IPv6 also reaches IPv4.
        let only = local.map(|local| local.ip().to_canonical());
        let only = only.filter(|own| own.is_ipv4() || !own.is_unspecified());
        let reaches = |to: &SocketAddr| only.is_none_or(|own| own.is_ipv4() == to.is_ipv4());
        let usable: Vec<_> = found.iter().copied().filter(reaches).collect();
        match (usable.is_empty(), only) {
            (false, _) => Ok(usable),
            (true, Some(own)) if !found.is_empty() => {
                let family = if own.is_ipv4() { "IPv4" } else { "IPv6" };
                let reason = format!("it has no {family} address, and this node is bound to {own}");
                Err(failed(reason))
            }
            _ => Err(failed(NO_SUCH_NAME.into())),
        }
    }

    /// Looks up the host `name`, or waits for the lookup that an earlier dial has begun.
    async fn addresses(
        &self,
        name: String,
        look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> Result<Vec<SocketAddr>, String> {
        let one = {
            let mut look_ups = self.look_ups.lock();
            look_ups.retain(|_, one| {
                let lasts = |found: &Result<_, _>| if found.is_ok() { LATE } else { LATE_FAILURE };
                one.get().is_none_or(|(at, found)| at.elapsed() < lasts(found))
            });
            Arc::clone(look_ups.entry(name.clone()).or_insert_with(|| self.begin(look_up)))
        };
        let (_, found) = one.wait().await;
        let mut look_ups = self.look_ups.lock();
        if look_ups.get(&name).is_some_and(|known| Arc::ptr_eq(known, &one)) {
            look_ups.remove(&name);
        }
        found.clone()
    }

    /// Runs `look_up` on a thread of its own, as soon as fewer than [`LOOK_UPS`] others run.
    fn begin(
        &self,
        look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> Arc<LookUp> {
        let (turns, one) = (Arc::clone(&self.turns), Arc::new(LookUp::new()));
        let ended = Arc::clone(&one);
        tokio::spawn(cover(async move {
            let found = async {
                // The semaphore is never closed.
                let turn = turns.acquire_owned().await.map_err(io::Error::other)?;
                let look_up = move || {
                    let _turn = turn;
                    look_up()
                };
                on_thread("cluster-quic-dns", look_up).await?
            };
            let found = found.await.map_err(|error| error.to_string());
            let _ = ended.set((Instant::now(), found));
        }));
        one
    }
}

/// Asks the system's resolver, and blocks meanwhile. The standard library's error would not tell an unknown name from an outage.
fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    let hints = AddrInfoHints { socktype: SockType::DGram.into(), ..AddrInfoHints::default() };
    match getaddrinfo(Some(host), None, Some(hints)) {
        Ok(found) => found.map(|found| Ok(found?.sockaddr)).collect(),
        Err(error) => match error.kind() {
            LookupErrorKind::NoName | LookupErrorKind::NoData => {
                Err(io::Error::other(NO_SUCH_NAME))
            }
            _ => Err(error.into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn addresses(n: u16) -> Vec<SocketAddr> {
        (1..=n).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect()
    }

    #[tokio::test]
    async fn an_address_that_is_found_too_late_helps_the_next_dial() {
        let resolver = Resolver::new(None);
        let (answer, answered) = mpsc::channel::<()>();
        let slow = move || {
            let _ = answered.recv();
            Ok(addresses(1))
        };
        let dial = timeout(Duration::from_millis(10), resolver.addresses("a:1".into(), slow));
        assert!(dial.await.is_err(), "the dial is cancelled");
        drop(answer);
        let next = resolver.addresses("a:1".into(), || panic!("it is known already"));
        assert_eq!(next.await.unwrap(), addresses(1));
        let again = resolver.addresses("a:1".into(), || Ok(addresses(2)));
        assert_eq!(again.await.unwrap(), addresses(2), "looked up again");
        assert!(resolver.look_ups.lock().is_empty());
    }

    #[tokio::test]
    async fn a_resolver_that_hangs_blocks_a_limited_number_of_threads() {
        let resolver = Resolver::new(None);
        let (begun, began) = mpsc::channel();
        let mut held = Vec::new();
        let mut hang = || {
            let (release, hanging) = mpsc::channel::<()>();
            held.push(release);
            let begun = begun.clone();
            move || {
                begun.send(()).unwrap();
                let _ = hanging.recv();
                Ok(Vec::new())
            }
        };
        let limit = Duration::from_secs(10);
        // Drop each call while its thread hangs, as a dial that is cancelled does.
        for n in 0..LOOK_UPS {
            for _ in 0..2 {
                let call = resolver.addresses(n.to_string(), hang());
                assert!(timeout(Duration::ZERO, call).await.is_err());
            }
            while began.try_recv().is_err() {
                tokio::task::yield_now().await;
            }
        }
        let mut next = Box::pin(resolver.addresses("next".into(), hang()));
        assert!(timeout(Duration::from_millis(50), &mut next).await.is_err());
        assert!(began.try_recv().is_err(), "one thread too many");
        drop(held);
        timeout(limit, next).await.unwrap().unwrap();
    }
}
