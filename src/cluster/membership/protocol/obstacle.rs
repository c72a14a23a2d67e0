//! [`Obstacle`]: why an outsider is still outside, in words for an operator.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::wire::address::Address;

/// The name of the call with which a process asks an interceptor for the permission to take part.
pub(crate) const JOIN_REQUEST: &str = "cluster-quic/join";

/// The way out of each wait that may last for ever.
const FOUND_BY_HAND: &str = "If no member of an earlier cluster still runs, call `Cluster::found` or run `cluster-quic found` on one node";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Obstacle {
    Discovery(Duration),
    NoSeed(BTreeMap<Address, String>),
    /// So many seeds are joiners, of so many. Nothing is known about these.
    Seeds(usize, usize, BTreeMap<Address, String>),
    /// These voters of the remembered cluster may still run.
    FormerCluster(Vec<Address>),
    /// Says which file cannot be read, and why.
    DamagedMemory(String),
    Founder(Address),
    Foreign(Address),
    Refused(Address),
    /// The interceptor of this node has refused the request to join, with this text.
    NotAllowed(Address, String),
    /// These voters of the cluster do not respond.
    Voters(Vec<Address>),
    Admission,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// How many nodes a message names.
        const NAMED: usize = 5;
        let list = |f: &mut fmt::Formatter<'_>, seeds: &BTreeMap<Address, String>| {
            seeds.iter().take(NAMED).try_for_each(|(seed, why)| write!(f, "; {seed}: {why}"))
        };
        match self {
            Self::Discovery(time) => write!(f, "it looks for a running cluster for {time:?}"),
            Self::NoSeed(unknown) => {
                write!(f, "no seed reports a cluster, and this node is no seed")?;
                list(f, unknown)
            }
            Self::Seeds(joiners, all, unknown) => {
                write!(f, "only {joiners} of {all} seeds say that they are in no cluster")?;
                list(f, unknown)?;
                write!(f, ". {FOUND_BY_HAND}")
            }
            Self::FormerCluster(voters) => {
                write!(f, "its previous process was cut off from a cluster that may still run")?;
                for voter in voters.iter().take(NAMED) {
                    write!(f, "; {voter} may be a member")?;
                }
                write!(f, ". {FOUND_BY_HAND}")
            }
            Self::DamagedMemory(why) => {
                write!(f, "its former cluster may still run, because {why}. {FOUND_BY_HAND}")
            }
            Self::Founder(founder) => write!(f, "it waits for {founder} to agree on a founder"),
            Self::Foreign(node) => write!(
                f,
                "{node} runs atomr's daemon or an older release: stop all such nodes first"
            ),
            Self::Refused(node) => {
                write!(f, "{node} knows another process at this address, so a cluster may exist")
            }
            Self::NotAllowed(node, why) => {
                write!(
                    f,
                    "the interceptor of {node} must allow the call `{JOIN_REQUEST}`, but has refused it: {why}"
                )
            }
            Self::Voters(silent) => {
                write!(f, "too few members of the cluster respond")?;
                silent.iter().take(NAMED).try_for_each(|voter| write!(f, "; {voter} does not"))
            }
            Self::Admission => write!(f, "the members have yet to admit it"),
        }
    }
}
