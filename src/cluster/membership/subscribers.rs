//! [`Subscribers`]: the clients of a member. It sends them the directory, and waits for them when it leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::mem::DropGuard;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{Stream, stream};
use tokio::sync::watch;

use crate::cluster::directory::{DIRECTORY, Directory, Request};
use crate::cluster::entities::placement::{Placement, ProcessId};
use crate::cluster::entities::stays_unreachable;
use crate::error::HandlerExists;
use crate::node_state::NodeState;
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::util::sync::Mutex;
use crate::wire::address::{Address, Incarnation};

pub(super) struct Subscribers {
    node: Arc<NodeState>,
    own: ProcessId,
    state: watch::Sender<State>,
    /// By a number that grows.
    open: Mutex<BTreeMap<u64, Subscriber>>,
    /// The clients for which [`spare_shutdown`](Self::spare_shutdown) runs.
    watched: Mutex<BTreeSet<Address>>,
}

enum State {
    Joining,
    Member(Directory),
    Ended,
}

#[derive(Clone)]
struct Subscriber {
    peer: Peer,
    /// Closed when the subscription ends. `None` if this member need not wait for that.
    ended: Option<watch::Sender<()>>,
}

impl Subscribers {
    pub(super) fn serve(
        node: &ClusterTransport,
        own: ProcessId,
    ) -> Result<Arc<Self>, HandlerExists> {
        let this = Arc::new(Self {
            node: Arc::clone(node.node()),
            own,
            state: watch::Sender::new(State::Joining),
            open: Mutex::default(),
            watched: Mutex::default(),
        });
        let serving = Arc::clone(&this);
        DIRECTORY.serve(node, move |from, request| ready(Ok(serving.subscribe(from, request))))?;
        Ok(this)
    }

    fn subscribe(
        self: &Arc<Self>,
        peer: Peer,
        request: Request,
    ) -> impl Stream<Item = Directory> + use<> {
        if self.watched.lock().insert(peer.address().clone()) {
            self.node.runtime.spawn(Arc::clone(self).spare_shutdown(peer.clone()));
        }
        let (ended, is_open) = watch::channel(());
        let ended = (request.released != Some(self.own)).then_some(ended);
        let mut open = self.open.lock();
        let number = open.last_key_value().map_or(0, |(last, _)| last + 1);
        open.insert(number, Subscriber { peer, ended });
        let listed =
            DropGuard::new(Arc::clone(self), move |this| _ = this.open.lock().remove(&number));
        let mut state = self.state.subscribe();
        state.mark_changed();
        stream::unfold((state, listed, is_open), async |(mut state, listed, is_open)| {
            loop {
                state.changed().await.ok()?;
                let directory = match &*state.borrow_and_update() {
                    State::Joining => continue,
                    State::Member(directory) => directory.clone(),
                    State::Ended => return None,
                };
                return Some((directory, (state, listed, is_open)));
            }
        })
    }

    /// `incarnations` are those of the placement's members, in their order.
    pub(super) fn on_placement(
        &self,
        placement: &Placement,
        incarnations: impl Iterator<Item = Incarnation>,
    ) {
        self.state.send_replace(State::Member(Directory::of(placement, incarnations)));
    }

    /// Waits until each client has released this member, or stays unreachable.
    pub(super) async fn flushed(self: Arc<Self>) {
        let open = Vec::from_iter(self.open.lock().values().cloned());
        let flushed = async |Subscriber { peer, ended }| {
            let Some(ended) = ended else { return };
            tokio::select! {
                biased;
                () = ended.closed() => {}
                () = stays_unreachable(&peer) => {}
            }
        };
        join_all(open.into_iter().map(flushed)).await;
    }

    /// Ends the subscriptions.
    pub(super) fn end(&self) {
        self.state.send_replace(State::Ended);
    }

    /// Gives up on a `client` that is unreachable when the node shuts down. The shutdown would otherwise wait until its deadline, for the
    /// client to acknowledge its replies and the end of its subscription. Runs until the client has gone, and nothing waits for it.
    async fn spare_shutdown(self: Arc<Self>, client: Peer) {
        let unreachable = async {
            self.node.shutting_down().await;
            let _ = self.state.subscribe().wait_for(|state| matches!(state, State::Ended)).await;
            client.wait_for_presence(|it| it.why_unreachable.and(it.process)).await
        };
        let gone = async {
            loop {
                client.wait_for_presence(|it| (!it.is_connected).then_some(())).await;
                let _cycle = client.settled().await;
                if !client.presence().is_connected {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            _ = self.node.closing() => {}
            () = gone => {}
            process = unreachable => client.quarantine(process),
        }
        self.watched.lock().remove(client.address());
    }
}
