//! Connects to a peer over the first of its addresses, and of this node's ports, that works.
//!
//! A dial that has no response after 2.5 s, or after 1 s with `tcp = fallback`, also tries a spare port. One that meets a closed port
//! does so at once.

use std::collections::VecDeque;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quinn::{ClientConfig, Endpoint};
use tokio::time::Instant;

use super::close::connection_error;
use super::common::Common;
use super::link::QuicLink;
use super::over_tcp::ended;
use super::path::Port;
use super::settings::{diallers_keep_alive, initial_id, transport_config};
use super::socket::canonical;
use crate::backend::{DynLink, Flow, Route};
use crate::config::Tcp;
use crate::error::AssociationError;
use crate::identity::{Naming, ShownBy, bare_host};
use crate::telemetry::event::Carrier;
use crate::util::standby::time::{sleep, sleep_until, timeout, timeout_at};
use crate::util::tasks::BoxFuture;
use crate::wire::address::{ANY_HOST, Address};

/// How long a dial waits for one address of a host before it tries the next one as well (RFC 8305, section 5).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// A dial tries its second port as well after half of `dial_timeout`, or after this time. Until then a busy peer may have it
/// in its queue, and a second handshake would add to its load.
const SECOND_PORT_AFTER: Duration = Duration::from_millis(2500);

/// A dial falls back to TCP after half of `dial_timeout`, or after this time. UDP has had four attempts by then.
const TCP_AFTER: Duration = Duration::from_millis(1500);
/// After a failure over TCP, for a peer that is just starting.
const TCP_AGAIN: Duration = Duration::from_millis(500);

/// How much time the other addresses get after one has failed with an error that somebody has to fix. They get
/// some, because an outdated DNS entry may have led to another node. They get little, because an address that
/// never answers would delay the error.
const OTHERS: Duration = Duration::from_secs(1);

/// How many handshakes a node starts before it lets its other tasks run. Each generates keys, and hundreds in a row
/// would delay the traffic of connected peers.
pub(super) const STARTS_AT_ONCE: usize = 8;

const NO_ZONE: &str = "the address is link-local, so this node must be bound to a link-local address with its zone, such as [fe80::1%2]:4400";

/// What is needed to connect to a socket address.
#[derive(Clone)]
pub(super) struct Dialler {
    pub(super) endpoint: Endpoint,
    pub(super) port: Port,
    pub(super) carrier: Carrier,
    pub(super) client: ClientConfig,
    pub(super) made: u64,
    pub(super) common: Arc<Common>,
}

impl Dialler {
    pub(super) async fn dial(
        &self,
        peer: &Address,
        route: &Route,
    ) -> Result<QuicLink, AssociationError> {
        let by_host = self.common.config.policy.naming == Naming::Host;
        let host = if route.any_name || !by_host { ANY_HOST } else { peer.host() };
        let by_name = self.dial_name(peer, host, route);
        let Some(Flow { from, to }) = route.through.clone() else { return by_name.await };
        let same_flow = Route { from, ..route.clone() };
        let mut through = Box::pin(self.race(vec![to], host, &same_flow));
        match timeout(NEXT_ADDRESS_AFTER, &mut through).await {
            Ok(Ok(link)) => Ok(link),
            Ok(Err(error)) => {
                by_name.await.map_err(|other| if other.is_unknown_name() { error } else { other })
            }
            Err(_) => select_ok([through as BoxFuture<'_, _>, Box::pin(by_name)])
                .await
                .map(|(link, _)| link),
        }
    }

    async fn dial_name(
        &self,
        peer: &Address,
        host: &str,
        route: &Route,
    ) -> Result<QuicLink, AssociationError> {
        let begin = Instant::now();
        let mut lookup = pin!(self.common.resolve(peer));
        let last = route.last.filter(|_| peer.host().parse::<IpAddr>().is_err());
        let Some(last) = last.filter(|last| !has_refused(route, *last)) else {
            return self.race(lookup.await?, host, route).await;
        };
        // Its errors do not count, because the address may belong to another node by now.
        let mut fallback = pin!(async {
            let Ok(link) = self.race(vec![last], host, route).await else { return pending().await };
            link
        });
        let found = match timeout(NEXT_ADDRESS_AFTER, &mut lookup).await {
            Ok(found) => found,
            Err(_) => tokio::select! {
                biased;
                found = lookup => found,
                link = &mut fallback => return Ok(link),
            },
        };
        match found {
            Ok(addresses) => self.race(addresses, host, route).await,
            Err(error) => {
                let until = begin + self.common.config.dial_timeout / 2;
                timeout_at(until, fallback).await.map_err(|_| error)
            }
        }
    }

    /// Dials over the carriers that the node may use, UDP first.
    async fn race(
        &self,
        mut addresses: Vec<SocketAddr>,
        host: &str,
        route: &Route,
    ) -> Result<QuicLink, AssociationError> {
        addresses.retain(|to| !has_refused(route, *to));
        if addresses.is_empty() {
            return Err(AssociationError::Superseded);
        }
        let tcp = Self { carrier: Carrier::Tcp, ..self.clone() };
        let over_tcp =
            || first_of(addresses.clone(), |to| tcp.clone().connect(to, host.to_owned()));
        let over_udp = self.race_ports(addresses.clone(), host, route);
        match (self.common.config.tcp, route.only) {
            (Tcp::Only, _) | (_, Some(Carrier::Tcp)) => over_tcp().await,
            (Tcp::Fallback, None) if route.from.is_none() => {
                fall_back(over_udp, self.tcp_after(), over_tcp).await
            }
            _ => over_udp.await,
        }
    }

    fn tcp_after(&self) -> Duration {
        TCP_AFTER.min(self.common.config.dial_timeout / 2)
    }

    /// Dials from the listening port, which may be the only one that a firewall permits, and from a spare one.
    async fn race_ports(
        &self,
        addresses: Vec<SocketAddr>,
        host: &str,
        route: &Route,
    ) -> Result<QuicLink, AssociationError> {
        let spare = || self.common.ports.upgrade()?.spare(&[]).map(Port::Spare);
        let from = async |port| {
            let dialler = Self { port, ..self.clone() };
            first_of(addresses.clone(), |to| dialler.clone().connect(to, host.to_owned())).await
        };
        if let Some(port) = &route.from {
            return from(Port::of(port)).await;
        }
        let first = route.spare_first.then(spare).flatten().unwrap_or_default();
        let listening_second = matches!(first, Port::Spare(_));
        let second = || if listening_second { Some(Port::Listening) } else { spare() };
        let later = async {
            let after = match self.common.config.tcp {
                // Before TCP, which would otherwise win on a path where UDP works from another port.
                Tcp::Fallback => self.tcp_after() * 2 / 3,
                _ => SECOND_PORT_AFTER.min(self.common.config.dial_timeout / 2),
            };
            sleep(after).await;
            let Some(second) = second() else { return pending().await };
            match from(second).await {
                Err(error) if !error.is_misconfiguration() => pending().await,
                // A refusal tells more than the silence on the first port.
                Err(error) => {
                    sleep(OTHERS).await;
                    Err(error)
                }
                link => link,
            }
        };
        let dialled = tokio::select! {
            biased;
            dialled = from(first) => dialled,
            dialled = later => dialled,
        };
        // A firewall may reject only the first port. This rejection may not be repeated, because hosts limit the rate of ICMP.
        if matches!(dialled, Err(AssociationError::PortClosed))
            && let Some(second) = second()
        {
            let link = timeout(NEXT_ADDRESS_AFTER, from(second)).await.unwrap_or(dialled)?;
            // The peer may just have started. It can notice this node's crash only on a connection from the listening port.
            if !listening_second
                && let Ok(Ok(better)) = timeout(NEXT_ADDRESS_AFTER, from(Port::Listening)).await
            {
                link.close(&AssociationError::Superseded);
                return Ok(better);
            }
            return Ok(link);
        }
        dialled
    }

    async fn connect(self, to: SocketAddr, host: String) -> Result<QuicLink, AssociationError> {
        match self.handshake(to, &host).await {
            // A relay that listens on all addresses may respond from another one, and quinn would ignore that. It listens there too.
            Err(AssociationError::OtherSource(from)) if from.port() == to.port() => {
                let dialled = timeout(OTHERS, self.handshake(from, &host)).await;
                dialled.unwrap_or(Err(AssociationError::OtherSource(from)))
            }
            dialled => dialled,
        }
    }

    async fn handshake(&self, to: SocketAddr, host: &str) -> Result<QuicLink, AssociationError> {
        let to = in_zone(to, self.common.bound)?;
        let (endpoint, tunnel) = match (&self.common.tcp, self.carrier) {
            (Some(tcp), Carrier::Tcp) => {
                tcp.connect(canonical(to)).await.map(|(own, tunnel)| (own, Some(tunnel)))?
            }
            _ => (self.endpoint.clone(), None),
        };
        let to = tunnel.as_ref().map_or(to, |tunnel| tunnel.remote);
        // The semaphore is never closed.
        let permit = self.common.dial_starts.acquire().await;
        let mut transport = transport_config(&self.common.config);
        transport.keep_alive_interval(Some(diallers_keep_alive(&self.common.config)));
        let mut client = self.client.clone();
        let path = self.common.path(self.port.clone(), self.carrier);
        client.transport_config(self.common.for_connection(
            transport,
            &path,
            "client",
            to,
            self.carrier,
        ));
        client.initial_dst_cid_provider(Arc::new(initial_id));
        let ports = self.common.ports.upgrade();
        let route =
            ports.map(|ports| ports.routes.watch(to)).ok_or(AssociationError::ShuttingDown)?;
        let mut rejected = self.common.rejections.watch(to);
        let connecting = endpoint
            .connect_with(client, to, bare_host(host))
            .map_err(|e| AssociationError::Connection(e.to_string()))?;
        tokio::task::yield_now().await;
        drop(permit);
        let connection = tokio::select! {
            biased;
            connection = connecting => connection.map_err(|e| connection_error(&e))?,
            error = route.error(), if tunnel.is_none() => return Err(error),
            () = rejected.wait(|| self.port.number(self.common.bound)), if tunnel.is_none() => {
                return Err(AssociationError::PortClosed);
            }
            error = ended(tunnel.as_deref()) => return Err(error),
        };
        QuicLink::new(
            connection,
            (path, tunnel),
            Arc::clone(&self.common),
            self.made,
            ShownBy::Acceptor,
        )
        .authorize()
    }
}

/// Begins `tcp` once `udp` has failed or has taken `after`, and repeats it while `udp` is pending. The error is that of UDP, unless
/// one has to be fixed.
async fn fall_back<L, F: Future<Output = Result<L, AssociationError>>>(
    udp: impl Future<Output = Result<L, AssociationError>>,
    mut after: Duration,
    tcp: impl Fn() -> F,
) -> Result<L, AssociationError> {
    let mut udp = pin!(udp);
    let is_final = |dialled: &Result<_, AssociationError>| {
        dialled.as_ref().err().is_none_or(|e| e.is_misconfiguration())
    };
    loop {
        let mut tcp = pin!(tcp());
        let over_udp = match timeout(after, &mut udp).await {
            Ok(dialled) => dialled,
            Err(_) => tokio::select! {
                biased;
                dialled = &mut udp => dialled,
                dialled = &mut tcp => {
                    if is_final(&dialled) {
                        return dialled;
                    }
                    after = TCP_AGAIN;
                    continue;
                }
            },
        };
        if is_final(&over_udp) {
            return over_udp;
        }
        return Some(tcp.await).filter(is_final).unwrap_or(over_udp);
    }
}

/// Ignores the zone, which a link's address has and a record lacks.
fn has_refused(route: &Route, to: SocketAddr) -> bool {
    let to = canonical(to);
    route.refused.iter().any(|refused| (refused.ip(), refused.port()) == (to.ip(), to.port()))
}

/// Gives a link-local address the zone of the node's own. Responses come with it, and quinn would take them for a stranger's.
fn in_zone(to: SocketAddr, bound: SocketAddr) -> Result<SocketAddr, AssociationError> {
    match (to, bound) {
        (SocketAddr::V6(mut to), _) if to.ip().is_unicast_link_local() && to.scope_id() == 0 => {
            match bound {
                SocketAddr::V6(bound) if bound.scope_id() != 0 => to.set_scope_id(bound.scope_id()),
                _ => return Err(AssociationError::NoRoute(NO_ZONE.into())),
            }
            Ok(to.into())
        }
        _ => Ok(to),
    }
}

/// Connects to all `addresses`, each one [`NEXT_ADDRESS_AFTER`] after the one before or when an attempt fails.
/// Returns the first link. If all fail, it returns the first error that somebody has to fix, or else the last error.
async fn first_of<L: Send + 'static, F>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<L, AssociationError>
where
    F: Future<Output = Result<L, AssociationError>> + Send + 'static,
{
    if let [only] = addresses[..] {
        return connect(only).await;
    }
    let (mut waiting, mut attempts) = (VecDeque::from(addresses), FuturesUnordered::new());
    let mut failure = AssociationError::Connection("no connection attempt completed".into());
    // When the latest attempt began, or the first error came that somebody has to fix.
    let mut since = Instant::now();
    loop {
        if let Some(to) = waiting.pop_front() {
            attempts.push(connect(to));
            since = Instant::now();
        }
        let refused = failure.is_misconfiguration();
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(link)) => return Ok(link),
                Some(Err(error)) if !refused => (failure, since) = (error, Instant::now()),
                // An error that somebody has to fix is already known.
                Some(Err(_)) => {}
                None => return Err(failure),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if !waiting.is_empty() => {}
            () = sleep_until(since + OTHERS), if refused && waiting.is_empty() => return Err(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{CertificateFailure, CertificateProblem, Side};

    fn untrusted() -> AssociationError {
        let problem = CertificateProblem::UnknownIssuer;
        CertificateFailure { by: Side::Us, problem, detail: None }.into()
    }

    /// Dials the ports from 1 on, each of which gives its response at once, or never. Returns the port that was taken, and when.
    async fn first_port(
        responses: &[Option<Result<(), AssociationError>>],
    ) -> (Result<u16, AssociationError>, Duration) {
        let addresses = (1..=responses.len() as u16).map(|port| ([127, 0, 0, 1], port).into());
        let begin = Instant::now();
        let first = first_of(addresses.collect(), |to| {
            let response = responses[usize::from(to.port()) - 1].clone();
            async move {
                let Some(response) = response else { return pending().await };
                response.map(|()| to.port())
            }
        });
        (timeout(Duration::from_secs(60), first).await.expect("in time"), begin.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_does_not_answer_does_not_hide_the_error_of_another() {
        let [refuses, times_out] = [untrusted(), AssociationError::TimedOut].map(Err).map(Some);
        let first = first_port(&[None, refuses.clone(), times_out.clone()]).await;
        assert_eq!(first, (Err(untrusted()), NEXT_ADDRESS_AFTER + OTHERS));
        // An error that comes last is returned at once.
        assert_eq!(first_port(&[times_out, refuses]).await, (Err(untrusted()), Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn udp_goes_first() {
        use AssociationError::{NoRoute, TimedOut};
        let after = |ms, result| async move {
            sleep(Duration::from_millis(ms)).await;
            result
        };
        let no_route = || Err(NoRoute(String::new()));
        for (udp, tcp, expected, took) in [
            ((1400, Ok("udp")), (0, Ok("tcp")), Ok("udp"), 1400),
            ((1600, Ok("udp")), (200, Ok("tcp")), Ok("udp"), 1600),
            ((9000, Ok("udp")), (200, Ok("tcp")), Ok("tcp"), 1700),
            ((3000, Ok("udp")), (0, Err(TimedOut)), Ok("udp"), 3000),
            ((0, no_route()), (10, Ok("tcp")), Ok("tcp"), 10),
            ((0, no_route()), (10, Err(TimedOut)), no_route(), 10),
            ((10, Err(untrusted())), (0, Ok("tcp")), Err(untrusted()), 10),
            ((9000, Err(TimedOut)), (0, Err(untrusted())), Err(untrusted()), 1500),
        ] {
            let begin = Instant::now();
            let dialled =
                fall_back(after(udp.0, udp.1), TCP_AFTER, || after(tcp.0, tcp.1.clone())).await;
            assert_eq!((dialled, begin.elapsed().as_millis()), (expected, took));
        }
        let begin = Instant::now();
        let starting =
            || after(0, if begin.elapsed().as_millis() < 2200 { Err(TimedOut) } else { Ok("tcp") });
        let starting = || async move { starting().await };
        let dialled = fall_back(after(9000, Ok("udp")), TCP_AFTER, starting).await;
        assert_eq!((dialled, begin.elapsed().as_millis()), (Ok("tcp"), 2500));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_does_not_keep_the_last_of_many_records_from_being_tried() {
        let mut responses = vec![None; 12];
        (responses[0], responses[11]) = (Some(Err(untrusted())), Some(Ok(())));
        assert_eq!(first_port(&responses).await.0, Ok(12));
    }

    #[tokio::test(start_paused = true)]
    async fn an_outdated_dns_entry_does_not_prevent_the_connection() {
        assert_eq!(first_port(&[Some(Err(untrusted())), None, Some(Ok(()))]).await.0, Ok(3));
    }
}
