//! Looks up a peer's socket addresses, and connects to the first one that answers.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quinn::{ClientConfig, Endpoint};
use tokio::sync::{Semaphore, SetOnce};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Common;
use super::close::connection_error;
use super::link::QuicLink;
use super::windows::Windows;
use crate::address::Address;
use crate::error::AssociationError;
use crate::identity::{ShownBy, bare_host};
use crate::link::Link;
use crate::tasks::on_thread;

/// How long a dial waits for one address of a host before it tries the next one as well (RFC 8305, section 5).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// How much time the other addresses get after one has failed with an error that somebody has to fix. They get
/// some, because an outdated DNS entry may have led to another node. They get little, because an address that
/// never answers would delay the error.
const OTHERS: Duration = Duration::from_secs(1);

/// How many host names are looked up at the same time. A resolver that hangs blocks a thread for up to half a minute.
const LOOK_UPS: usize = 64;

/// How many handshakes a node starts before it lets its other tasks run. Each generates keys, and hundreds in a row
/// would delay the traffic of connected peers.
pub(super) const STARTS_AT_ONCE: usize = 8;

/// What is needed to connect to a socket address.
#[derive(Clone)]
pub(super) struct Dialler {
    pub(super) endpoint: Endpoint,
    pub(super) client: ClientConfig,
    pub(super) made: u64,
    pub(super) common: Arc<Common>,
}

impl Dialler {
    pub(super) async fn connect(
        self,
        to: SocketAddr,
        host: String,
    ) -> Result<QuicLink, AssociationError> {
        let link = self.handshake(to, &host, Windows::Wide).await?;
        if link.has_flow_stream() {
            return Ok(link);
        }
        // To the peer this is a dial that was cancelled before its hello.
        link.close(&AssociationError::Superseded);
        self.handshake(to, &host, Windows::Narrow).await
    }

    async fn handshake(
        &self,
        to: SocketAddr,
        host: &str,
        windows: Windows,
    ) -> Result<QuicLink, AssociationError> {
        // The semaphore is never closed.
        let permit = self.common.dial_starts.acquire().await;
        let transport = windows.transport_config(&self.common.config);
        let mut client = self.client.clone();
        client.transport_config(self.common.logged(transport, "client", to));
        client.initial_dst_cid_provider(Arc::new(move || windows.initial_id()));
        let connecting = self
            .endpoint
            .connect_with(client, to, bare_host(host))
            .map_err(|e| AssociationError::Connection(e.to_string()))?;
        tokio::task::yield_now().await;
        drop(permit);
        let connection = connecting.await.map_err(|e| connection_error(&e))?;
        Ok(QuicLink::new(connection, Arc::clone(&self.common), self.made, ShownBy::Acceptor))
    }
}

/// Connects to all `addresses`, each one [`NEXT_ADDRESS_AFTER`] later than the one before, and returns the
/// first link. If all fail, it returns the first error that somebody has to fix, or else the last error.
pub(super) async fn first_of<L: Send + 'static, F>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<L, AssociationError>
where
    F: Future<Output = Result<L, AssociationError>> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    for (n, to) in (0..).zip(addresses) {
        let attempt = connect(to);
        attempts.spawn(async move {
            sleep(NEXT_ADDRESS_AFTER * n).await;
            attempt.await
        });
    }
    let mut failure = AssociationError::Connection("no attempt ended".into());
    let mut until: Option<Instant> = None;
    loop {
        let ended = match until {
            None => attempts.join_next().await,
            Some(until) => timeout_at(until, attempts.join_next()).await.ok().flatten(),
        };
        match ended {
            Some(Ok(Ok(link))) => return Ok(link),
            Some(Ok(Err(error))) if until.is_none() => {
                until = error.is_misconfiguration().then(|| Instant::now() + OTHERS);
                failure = error;
            }
            // Either an error that somebody has to fix is already known, or the runtime has ended the attempt.
            Some(_) => {}
            None => return Err(failure),
        }
    }
}

/// Looks up host names.
pub(super) struct Resolver {
    /// One permit for each lookup that may still begin.
    turns: Arc<Semaphore>,
    /// The lookups whose result no dial has got yet. If a dial is given up, the next one gets it: if the first name server is
    /// dead, every lookup may take longer than a dial.
    look_ups: Mutex<HashMap<String, Arc<LookUp>>>,
}

/// When a lookup has ended, and what it has found.
type LookUp = SetOnce<(Instant, Result<Vec<SocketAddr>, String>)>;

/// How long late addresses count, and a late failure.
const LATE: Duration = Duration::from_secs(60);
const LATE_FAILURE: Duration = Duration::from_secs(10);

impl Default for Resolver {
    fn default() -> Self {
        Self { turns: Arc::new(Semaphore::new(LOOK_UPS)), look_ups: Mutex::default() }
    }
}

impl Resolver {
    /// Finds the peer's socket addresses. Leaves out those that this node's own address cannot reach.
    pub(super) async fn resolve(
        &self,
        peer: &Address,
        local: Option<SocketAddr>,
        limit: Duration,
    ) -> Result<Vec<SocketAddr>, AssociationError> {
        let failed =
            |reason: String| AssociationError::Resolve { host: peer.host().into(), reason };
        let found: Vec<_> = match peer.host().parse() {
            Ok(ip) => vec![SocketAddr::new(ip, peer.port())],
            Err(_) => {
                let host = peer.host().to_owned();
                let look_up = move || (host, 0).to_socket_addrs().map(Iterator::collect);
                let found = timeout(limit, self.addresses(peer.host().into(), look_up)).await;
                let found = found.unwrap_or_else(|_| Err("no name server has answered yet".into()));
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
            _ => Err(failed("no address".into())),
        }
    }

    /// Looks up the host `name`, or waits for the lookup that an earlier dial has begun.
    async fn addresses(
        &self,
        name: String,
        look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> Result<Vec<SocketAddr>, String> {
        let one = {
            let mut look_ups = self.lock();
            look_ups.retain(|_, one| {
                let lasts = |found: &Result<_, _>| if found.is_ok() { LATE } else { LATE_FAILURE };
                one.get().is_none_or(|(at, found)| at.elapsed() < lasts(found))
            });
            Arc::clone(look_ups.entry(name.clone()).or_insert_with(|| self.begin(look_up)))
        };
        let (_, found) = one.wait().await;
        let mut look_ups = self.lock();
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
        tokio::spawn(async move {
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
        });
        one
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<LookUp>>> {
        self.look_ups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::mpsc;

    use super::*;
    use crate::identity::{CertificateFailure, CertificateProblem, Side};

    fn untrusted() -> AssociationError {
        let problem = CertificateProblem::UnknownIssuer;
        CertificateFailure { by: Side::Us, problem, detail: None }.into()
    }

    fn addresses(n: u16) -> Vec<SocketAddr> {
        (1..=n).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_does_not_answer_does_not_hide_the_error_of_another() {
        let begin = Instant::now();
        let result = first_of(addresses(3), |to| async move {
            match to.port() {
                1 => pending::<Result<(), _>>().await,
                2 => Err(untrusted()),
                _ => Err(AssociationError::TimedOut),
            }
        });
        let result = timeout(Duration::from_secs(60), result).await.expect("in time");
        assert_eq!(result.unwrap_err(), untrusted());
        assert_eq!(begin.elapsed(), NEXT_ADDRESS_AFTER + OTHERS);
        // An error that comes last is returned at once.
        let begin = Instant::now();
        let result: Result<(), _> = first_of(addresses(2), |to| async move {
            match to.port() {
                1 => Err(AssociationError::TimedOut),
                _ => Err(untrusted()),
            }
        })
        .await;
        assert_eq!(result.unwrap_err(), untrusted());
        assert_eq!(begin.elapsed(), NEXT_ADDRESS_AFTER);
    }

    #[tokio::test]
    async fn an_address_that_is_found_too_late_helps_the_next_dial() {
        let resolver = Resolver::default();
        let (answer, answered) = mpsc::channel::<()>();
        let slow = move || {
            let _ = answered.recv();
            Ok(addresses(1))
        };
        let dial = timeout(Duration::from_millis(10), resolver.addresses("a:1".into(), slow));
        assert!(dial.await.is_err(), "the dial is given up");
        drop(answer);
        let next = resolver.addresses("a:1".into(), || panic!("it is known already"));
        assert_eq!(next.await.unwrap(), addresses(1));
        let again = resolver.addresses("a:1".into(), || Ok(addresses(2)));
        assert_eq!(again.await.unwrap(), addresses(2), "looked up again");
        assert!(resolver.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_outdated_dns_entry_does_not_prevent_the_connection() {
        let result = first_of(addresses(3), |to| async move {
            match to.port() {
                1 => Err(untrusted()),
                2 => pending().await,
                port => Ok(port),
            }
        })
        .await;
        assert_eq!(result.unwrap(), 3);
    }

    #[tokio::test]
    async fn a_resolver_that_hangs_blocks_a_limited_number_of_threads() {
        let resolver = Resolver::default();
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
        // Drop each call while its thread hangs, as a dial that is given up does.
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
