//! Addresses for commands that join the visited node's cluster as a temporary node.

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use clap::Args;
use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Events;
use cluster_quic::options::Tcp;
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigBuilder, Event, Identity, Settings, cli_support,
};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::report::tame;
use crate::target::{SYSTEM, Target};

/// What a temporary node advertises. No real node listens there.
const PORT: u16 = 1;

const FALLBACK: Duration = Duration::from_secs(2);

/// The option of each command that connects.
#[derive(Debug, Clone, Args)]
pub(crate) struct CarrierArgs {
    /// Use TCP where UDP is blocked, or through a forwarded port: off, fallback or only [default: off]
    #[arg(long, value_name = "WHEN", value_parser = cli_support::tcp)]
    tcp: Option<Tcp>,

    /// Where the node was found, if its advertised address may not lead there: a forwarded port, or an address with a zone.
    #[arg(skip)]
    via: Vec<SocketAddr>,
}

impl CarrierArgs {
    pub(crate) fn tcp(&self) -> Tcp {
        self.tcp.unwrap_or_default()
    }

    pub(crate) fn apply(&self, config: ConfigBuilder) -> ConfigBuilder {
        let config = self.tcp.into_iter().fold(config, ConfigBuilder::tcp);
        cli_support::dial_at(config, &self.via)
    }

    /// The [`config`] of a temporary node with a system of its own, which uses this carrier.
    pub(crate) fn visitor(
        &self,
        identity: &Identity,
        settings: &Settings,
        to: &[SocketAddr],
        label: &str,
    ) -> ConfigBuilder {
        self.apply(config(&unique_system(), identity, settings, to, label))
    }

    /// Where to dial the node that advertises `address`. The result is never empty.
    ///
    /// # Errors
    /// A text that says why the host was not found.
    pub(crate) async fn resolve(
        &self,
        address: &Address,
        limit: Duration,
    ) -> Result<Vec<SocketAddr>, String> {
        if !self.via.is_empty() {
            return Ok(self.via.clone());
        }
        let host = address.host();
        match timeout(limit, lookup_host((host, address.port()))).await {
            Err(_) => Err(format!("resolving {host} timed out after {limit:?}")),
            Ok(Err(error)) => Err(format!("cannot resolve {host}: {}", tame(&error.to_string()))),
            Ok(Ok(found)) => {
                let (zoneless, found): (Vec<_>, Vec<_>) = found.partition(lacks_zone);
                match (found.is_empty(), zoneless.first()) {
                    (false, _) => Ok(found),
                    (true, None) => Err(format!("{host} has no address")),
                    (true, Some(to)) => Err(format!(
                        "{ip} is link-local, so it needs the interface as its zone, such as [{ip}%eth0]:{}",
                        to.port(),
                        ip = to.ip()
                    )),
                }
            }
        }
    }
}

fn lacks_zone(to: &SocketAddr) -> bool {
    matches!(to, SocketAddr::V6(to) if to.ip().is_unicast_link_local() && to.scope_id() == 0)
}

/// The configuration of a temporary node that visits a node at one of `to`. It takes from `settings` only whom to trust.
/// `label` stands for the wildcard in a name of its certificate.
fn config(
    system: &str,
    identity: &Identity,
    settings: &Settings,
    to: &[SocketAddr],
    label: &str,
) -> ConfigBuilder {
    // Avoid IPv6 addresses: atomr's daemons send their responses to this address, and cannot read those.
    let is_plain = |name: &&String| !name.starts_with('*') && !name.contains(':');
    let name = identity.names().iter().find(is_plain).or(identity.names().first());
    let host = name.map_or("*.invalid", String::as_str).replacen('*', label, 1);
    let config = Config::builder(system)
        .bind(SocketAddr::new(any(to), 0))
        .advertise_host(host)
        .advertise_port(PORT);
    let config = config.naming(settings.naming.clone().unwrap_or_default());
    match &settings.allow {
        Some(allow) => config.allow(allow),
        None => config,
    }
}

/// Completes `host:port` and the cluster's name by asking the node. If the node does not answer, it sets the defaults, so that the
/// command itself finds and explains the fault, and returns the reason.
pub(crate) async fn locate(
    target: &mut Target,
    cluster: &mut Option<String>,
    carrier: &mut CarrierArgs,
    (identity, settings): (&Identity, &Settings),
    limit: Duration,
) -> Result<Option<AssociationError>, Failure> {
    *cluster = cluster.take().or(settings.cluster.clone());
    carrier.tcp = carrier.tcp.or(settings.tcp);
    // A fallback takes time of its own.
    let limit = if carrier.tcp() == Tcp::Fallback { limit + FALLBACK } else { limit };
    if let Some(host) = target.zoned() {
        // The system's resolver knows the names of interfaces.
        let found = lookup_host((host, target.address().port())).await;
        let unknown = |_| Failure::usage("the zone after `%` is not an interface of this host");
        carrier.via = found.map_err(unknown)?.collect();
    }
    if target.system().is_some() {
        return Ok(None);
    }
    let system = settings.system.as_deref().unwrap_or(SYSTEM);
    let guess = target.in_system(system).map_err(Failure::usage)?;
    *target = guess.clone().into();
    let Ok(to) = carrier.resolve(&guess, limit).await else { return Ok(None) };
    // The node's refusal names its cluster.
    for may_learn in [cluster.is_none(), false] {
        let name = cluster.clone().unwrap_or_else(|| system.into());
        let config =
            config(cli_support::GUESSING_SYSTEM, identity, settings, &to, "ask").cluster(&name);
        let node = ClusterTransport::bind(
            carrier.apply(config).build().map_err(Failure::usage)?,
            identity,
        );
        let node = node.map_err(Failure::wrong)?;
        let (mut events, mut seeds) =
            (node.events(), node.seeds([&guess]).map_err(Failure::usage)?);
        let refused = async {
            while let Some(event) = events.recv().await {
                if let Event::DialFailed { error, .. } = event {
                    return Some(error);
                }
            }
            None
        };
        let asked = async {
            tokio::select! {
                found = seeds.absent(|_| false) => found.ok_or(None),
                error = refused => Err(error),
            }
        };
        let answer = timeout(limit, asked).await;
        node.shutdown(Duration::ZERO).await;
        match answer {
            Ok(Ok(address)) => {
                (*target, *cluster) = (address.into(), Some(name));
                if carrier.tcp() != Tcp::Off {
                    carrier.via = to;
                }
            }
            Ok(Err(Some(AssociationError::Cluster(text)))) if may_learn => {
                *cluster = text.rsplit('`').nth(1).map(Into::into);
                continue;
            }
            Ok(Err(error)) => return Ok(error),
            Err(_) => return Ok(Some(AssociationError::NoAnswer(limit))),
        }
        break;
    }
    Ok(None)
}

/// Waits until a dial fails or the connection ends, and returns the reason.
pub(crate) async fn failed(events: &mut Events) -> AssociationError {
    loop {
        match events.recv().await {
            Some(Event::DialFailed { error, .. } | Event::PeerDown { reason: error, .. }) => {
                return error;
            }
            Some(_) => {}
            None => return AssociationError::ShuttingDown,
        }
    }
}

/// Returns the local IP address to bind, so that the socket can reach all of `to`. An IPv6 socket reaches IPv4
/// too.
pub(crate) fn any(to: &[SocketAddr]) -> IpAddr {
    match to.iter().any(SocketAddr::is_ipv6) {
        true => Ipv6Addr::UNSPECIFIED.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// A system name that no other node has. The visited node would take two nodes with the same address for one that has restarted.
fn unique_system() -> String {
    // Its keys come from the operating system's random number generator.
    format!(
        "{}{:016x}",
        cli_support::VISITOR_PREFIX,
        RandomState::new().hash_one(std::process::id())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_socket_is_used_if_any_target_needs_one() {
        let [four, six] = ["192.0.2.7:1", "[2001:db8::7]:1"].map(|to| to.parse().unwrap());
        assert!(any(&[four]).is_ipv4());
        assert!(any(&[six]).is_ipv6());
        assert!(any(&[four, six]).is_ipv6());
    }
}
