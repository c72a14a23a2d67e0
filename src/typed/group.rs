//! Calls to a changing set of nodes: to any member, to all members, to a quorum, or to the owners of a key.
//!
//! ```
//! use cluster_quic::group::Group;
//! use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Method};
//!
//! const COUNT: Method<(), u64> = Method::new("rows/count").idempotent();
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (network, config) = (InProcessNetwork::new(), Config::builder("demo").build()?);
//! # let [a, b, c] = ["a", "b", "c"].map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
//! # for node in [&a, &b, &c] { COUNT.serve(node, |_, ()| async { Ok(7) })?; }
//! let servers = Group::new(&a, [a.address(), b.address(), c.address()]);
//!
//! assert_eq!(servers.any(COUNT, &()).await?, 7);
//! assert_eq!(servers.all(COUNT, &()).await?.len(), 3);
//! assert_eq!(servers.quorum(2, COUNT, &()).await?.len(), 2);
//! assert_eq!(servers.owners("some key", 1).any(COUNT, &()).await?, 7);
//! # Ok(())
//! # }
//! ```
//!
//! A group needs nothing of its members but their handlers, so they may run any release that has the declaration.

mod all;
mod any;
mod call;
mod incomplete;
mod persist;
mod quorum;
pub(crate) mod rendezvous;

use std::cmp::Reverse;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::watch;

pub use self::all::Responses;
pub use self::call::{Declaration, GroupCall};
pub use self::incomplete::Incomplete;
use super::balancer::Balancers;
use crate::node_state::NodeState;
use crate::payload::context::CallContext;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::Mutex;
use crate::util::tasks::until;
use crate::wire::address::{Address, AddressError};

/// A changing set of nodes that serve the same declarations. It may include this node.
///
/// | the members are | make it with |
/// |---|---|
/// | a fixed list | [`Group::new`] |
/// | the nodes behind a DNS name | [`Group::discover`] |
/// | those of SWIM | `foca::Swim::group` |
/// | those of chitchat | `chitchat::group` |
/// | those of your own protocol | [`Group::watch`] |
///
/// A group learns which members are fast and which fail, so keep it for many calls. Its clones share that knowledge, and so do the
/// groups that its methods return. It does not keep the node alive.
#[derive(Clone)]
#[doc(alias("load_balancer", "cluster", "pool"))]
pub struct Group {
    pub(crate) transport: WeakTransport,
    node: Arc<NodeState>,
    view: Arc<dyn Fn() -> View + Send + Sync>,
    balancers: Balancers,
}

/// The members at one moment.
type View = Arc<[Member]>;

#[derive(Clone)]
struct Member {
    address: Arc<Address>,
    /// The [hash](rendezvous::hash) of the address.
    id: u64,
    /// Whether it is only a DNS record at which no node has ever responded.
    is_unconfirmed: bool,
}

impl Member {
    fn new(address: Address, is_unconfirmed: bool) -> Self {
        let id = rendezvous::hash(address.to_string().as_bytes());
        Self { address: Arc::new(address), id, is_unconfirmed }
    }
}

/// Sorts the addresses, and drops duplicates.
fn view(addresses: impl IntoIterator<Item = Address>) -> View {
    let sorted = std::collections::BTreeSet::from_iter(addresses);
    sorted.into_iter().map(|address| Member::new(address, false)).collect()
}

impl Group {
    /// A group whose members never change. Each is the address that the member advertises.
    pub fn new(
        node: &ClusterTransport,
        members: impl IntoIterator<Item = impl AsRef<Address>>,
    ) -> Self {
        let members = view(members.into_iter().map(|member| member.as_ref().clone()));
        Self::with_view(node, move || Arc::clone(&members))
    }

    /// The nodes behind DNS names, each written as `host:port`. The names are resolved every 5 s, as [seeds](crate::handles::Seeds) are.
    ///
    /// This returns once each record has been dialled, which takes up to [`dial_timeout`](crate::ConfigBuilder::dial_timeout) if one
    /// is dead or has not started. The group is empty while no name exists, and keeps its members during a DNS outage.
    ///
    /// Each node is one member, however many records lead to it. A record at which no node has ever responded is a member under its
    /// IP address, so that [`all`](Self::all) reports it as missing, but it comes last among the [owners](Self::owners) of every
    /// key. If a name has both IPv4 and IPv6 records, only those of the version with more responses count in this way.
    ///
    /// # Errors
    /// [`AddressError`] for the first name that is neither `host:port` nor a full address.
    #[doc(alias = "dns")]
    pub async fn discover(
        node: &ClusterTransport,
        names: impl IntoIterator<Item = impl ToString>,
    ) -> Result<Self, AddressError> {
        let (mut seeds, is_member) = (node.seeds(names)?, |_: &Address| true);
        while !seeds.are_all_tried() && seeds.step(&is_member).await.is_some() {}
        // A replica that is still starting must own its keys from the first request.
        let grace_end = seeds.grace_end();
        let starting =
            async { while seeds.has_closed_port() && seeds.step(&is_member).await.is_some() {} };
        until(Some(grace_end), pin!(starting)).await;
        let (found, members) = watch::channel(seeds.addresses());
        node.runtime().spawn(async move {
            while !found.is_closed() && seeds.step(&is_member).await.is_some() {
                let now = seeds.addresses();
                found.send_if_modified(|known| std::mem::replace(known, now) != *known);
            }
        });
        Ok(Self::follow(node, members, |found| {
            found.iter().map(|(address, known)| Member::new(address.clone(), !known)).collect()
        }))
    }

    /// A group that follows a `watch` channel. `members` picks the addresses out of its value after each change. The group
    /// keeps its last members when the sender is dropped.
    pub fn watch<T, I>(
        node: &ClusterTransport,
        source: watch::Receiver<T>,
        members: impl Fn(&T) -> I + Send + Sync + 'static,
    ) -> Self
    where
        T: Send + Sync + 'static,
        I: IntoIterator<Item = Address>,
    {
        Self::follow(node, source, move |value| view(members(value)))
    }

    fn follow<T: Send + Sync + 'static>(
        node: &ClusterTransport,
        source: watch::Receiver<T>,
        members: impl Fn(&T) -> View + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new((source, None::<View>));
        Self::with_view(node, move || {
            // A copy, so that `members` runs without our lock. If a race stores an older view, the next call notices that.
            let (mut source, latest) = state.lock().clone();
            let value = source.borrow_and_update();
            if let Some(latest) = latest.filter(|_| !value.has_changed()) {
                return latest;
            }
            let latest = members(&value);
            drop(value);
            *state.lock() = (source, Some(Arc::clone(&latest)));
            latest
        })
    }

    fn with_view(node: &ClusterTransport, view: impl Fn() -> View + Send + Sync + 'static) -> Self {
        let (view, balancers) = (Arc::new(view), Arc::default());
        Self { transport: node.downgrade(), node: Arc::clone(node.node()), view, balancers }
    }

    /// The members for which `keep` returns `true`. It is asked again for each call.
    #[must_use]
    pub fn filter(&self, keep: impl Fn(&Address) -> bool + Send + Sync + 'static) -> Self {
        self.narrow(move |all| all.iter().filter(|member| keep(&member.address)).cloned().collect())
    }

    /// The `count` members that own `key`, or all members if there are fewer. The owners change with the members, and a member
    /// that comes or goes moves only its own keys. An unreachable member stays an owner until it leaves the group.
    ///
    /// Nodes that disagree about the members also disagree about the owners, so [quorums](Self::quorum) need a fixed list.
    ///
    /// Nodes that have the same members agree on the owners, on every platform and in every release. `docs/wire.md` specifies the hash.
    #[must_use]
    #[doc(alias("shard", "rendezvous", "consistent_hash", "replicas"))]
    pub fn owners(&self, key: impl AsRef<[u8]>, count: usize) -> Self {
        let key = rendezvous::hash(key.as_ref());
        self.narrow(move |all| {
            let ranks =
                all.iter().map(|m| (m.is_unconfirmed, Reverse(rendezvous::weight(key, m.id))));
            rendezvous::first(ranks, count).map(|n| all[n].clone()).collect()
        })
    }

    fn narrow(&self, narrow: impl Fn(&[Member]) -> View + Send + Sync + 'static) -> Self {
        let all = Arc::clone(&self.view);
        Self { view: Arc::new(move || narrow(&all())), ..self.clone() }
    }

    /// The same group, whose requests carry the values of `context` and end by its deadline.
    #[must_use]
    pub fn with_context(&self, context: &CallContext) -> Self {
        Self { transport: self.transport.with_context(context), ..self.clone() }
    }

    /// The present members, reachable or not. They are sorted by address, except that [owners](Self::owners) come in the order of
    /// their rank.
    pub fn members(&self) -> Vec<Address> {
        (self.view)().iter().map(|member| Address::clone(&member.address)).collect()
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({:?})", Vec::from_iter(self.members().iter().map(Address::to_string)))
    }
}
