//! [`Parked`]: the gRPC responses that did not end with their calls, until the callers subscribe to the rest.
//!
//! A caller cannot know whether a response will be a stream. So each begins as a call's, which is cheap, and goes on as a
//! subscription, which holds no permit.
//!
//! A caller may cancel while the call's response is on its way. So it chooses the token itself, and *releases* one that it will not use.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::CallError;
use crate::messaging::rpc::feed::outlet::{Handling, Out};
use crate::peer::Peer;
use crate::peer::pipeline::intercept::Failure;
use crate::util::sync::Mutex;
use crate::util::tasks::run_unlocked;
use crate::wire::address::Address;
use crate::wire::items::MAX_SUBSCRIPTIONS;

/// How long a response waits for its caller, which subscribes only when the application polls the RPC.
const CLAIM_WITHIN: Duration = Duration::from_secs(600);
/// The same after the connection has ended or was replaced, because a release may be lost with it.
const CLAIM_WITHIN_RECONNECT: Duration = Duration::from_secs(10);

/// How many releases of unknown tokens a node remembers.
const MAX_EARLY_RELEASES: usize = 1024;

/// Sends the rest of a response.
type Rest = Box<dyn FnOnce(Box<Out>) -> Handling + Send>;

/// It holds the application's stream, so it is never dropped under the lock.
struct Entry {
    rest: Rest,
    expires: Instant,
    /// Has the task that drops the entry then.
    _expiry: JoinSet<()>,
    /// Lets a shutdown report the stream as interrupted.
    open: watch::Receiver<()>,
}

#[derive(Default)]
pub(crate) struct Parked {
    state: Mutex<State>,
    /// The task of each entry holds a receiver.
    waiting: watch::Sender<()>,
    is_used: AtomicBool,
}

#[derive(Default)]
struct State {
    /// By caller and token.
    responses: HashMap<Address, HashMap<u64, Entry>>,
    /// The latest releases that found no response. Each may have overtaken the cancellation of its call.
    early_releases: VecDeque<(u64, Address)>,
}

impl Parked {
    /// If the caller has left too many responses unclaimed, drops the one that expires next.
    #[cfg_attr(not(feature = "tonic"), allow(dead_code))]
    pub(crate) fn park(self: &Arc<Self>, caller: &Peer, token: u64, rest: Rest) {
        let (node, address) = (caller.0.node.public(), caller.address());
        let continuing = caller.0.limits().continuing.subscribe();
        let held = (node.subscriptions.hold(), self.waiting.subscribe(), continuing);
        let (parked, owner) = (Arc::clone(self), Arc::clone(&caller.0));
        let expires = caller
            .context()
            .deadline()
            .into_iter()
            .fold(Instant::now() + CLAIM_WITHIN, Instant::min);
        let expire = async move {
            tokio::select! {
                biased;
                () = sleep_until(expires) => {}
                _ = owner.node.public().ended.wait() => {}
                () = owner.link_changed().then(|()| sleep(CLAIM_WITHIN_RECONNECT)) => {}
            }
            drop((parked.take(owner.public_address(), token), held));
        };
        let mut state = self.state.lock();
        if state.early_releases.iter().any(|(released, by)| *released == token && by == address) {
            return drop((state, rest));
        }
        // Under the lock, because the deadline may have passed already.
        let mut expiry = JoinSet::new();
        expiry.spawn_on(expire, &node.runtime);
        let own = state.responses.entry(address.clone()).or_default();
        let first = (own.len() >= MAX_SUBSCRIPTIONS)
            .then(|| own.iter().min_by_key(|(_, entry)| entry.expires));
        let evicted = first.flatten().map(|(token, _)| *token).and_then(|token| own.remove(&token));
        let open = caller.0.limits().streams.unfinished.subscribe();
        let replaced = own.insert(token, Entry { rest, expires, _expiry: expiry, open });
        drop((state, evicted, replaced));
    }

    /// Drops the response of `token`, also if that is parked only a little later.
    pub(super) fn release(&self, caller: &Peer, token: u64) {
        let mut state = self.state.lock();
        if let Some(entry) = state.take(caller.address(), token) {
            drop(state);
            // In a task, so that a panic of the stream's `Drop` ends no other subscription.
            return run_unlocked(&caller.0.node.application, move || drop(entry));
        }
        state.early_releases.truncate(MAX_EARLY_RELEASES - 1);
        state.early_releases.push_front((token, caller.address().clone()));
    }

    fn take(&self, caller: &Address, token: u64) -> Option<Entry> {
        self.state.lock().take(caller, token)
    }

    /// The node has a gRPC service, so it accepts subscriptions and releases from now on.
    #[cfg(feature = "tonic")]
    pub(crate) fn set_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Sends the rest of the response whose token is the `request`.
    pub(super) async fn resume(
        &self,
        caller: &Peer,
        request: &[u8],
        out: Box<Out>,
    ) -> Result<Result<(), Failure>, CallError> {
        let token = request.try_into().ok().map(u64::from_be_bytes);
        let taken = token.and_then(|token| self.take(caller.address(), token));
        let Entry { rest, _expiry, open, .. } = taken.ok_or(CallError::NoHandler)?;
        // From now on, the byte stream of the subscription counts.
        drop(open);
        rest(out).await
    }

    /// During a shutdown, waits until `caller` can have no further response to claim.
    pub(super) async fn drained(&self, caller: &Peer) {
        caller.0.limits().responded().await;
        self.waiting.closed().await;
    }
}

impl State {
    fn take(&mut self, caller: &Address, token: u64) -> Option<Entry> {
        let own = self.responses.get_mut(caller)?;
        let taken = own.remove(&token);
        if own.is_empty() {
            self.responses.remove(caller);
        }
        taken
    }
}
