//! [`Parked`]: the gRPC responses that did not end with their calls, until the callers subscribe to the rest.
//!
//! A caller cannot know whether a response will be a stream. So each begins as a call's, which is cheap, and goes on as a
//! subscription, which holds no permit.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand_xoshiro::rand_core::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::outlet::{Handling, Out};
use crate::error::CallError;
use crate::peer::Peer;
use crate::util::sync::Mutex;
use crate::wire::address::Address;
use crate::wire::items::MAX_SUBSCRIPTIONS;

/// How long a response waits for its caller, which may have cancelled the call meanwhile.
const CLAIM_WITHIN: Duration = Duration::from_secs(30);
const CLAIM_WITHIN_SHUTDOWN: Duration = Duration::from_secs(2);

/// Sends the rest of a response.
type Rest = Box<dyn FnOnce(Out) -> Handling + Send>;

struct Entry {
    rest: Rest,
    expires: Instant,
    /// Has the task that drops the entry then.
    _expiry: JoinSet<()>,
}

#[derive(Default)]
pub(crate) struct Parked {
    /// By caller and token.
    responses: Mutex<HashMap<Address, HashMap<u64, Entry>>>,
    /// The task of each entry holds a receiver.
    waiting: watch::Sender<()>,
    is_used: AtomicBool,
}

impl Parked {
    /// Returns the token. If the caller has left too many responses unclaimed, drops the one that expires next.
    #[cfg_attr(not(feature = "tonic"), allow(dead_code))]
    pub(crate) fn park(self: &Arc<Self>, caller: &Peer, rest: Rest) -> u64 {
        let (node, address) = (caller.0.node.public(), caller.address().clone());
        // Not a counter, because a caller may bring the token of an earlier process.
        let token = node.random().next_u64();
        let held = (node.subscriptions.hold(), self.waiting.subscribe());
        let (parked, shutting_down, owner) =
            (Arc::clone(self), node.shutting_down(), address.clone());
        let expires = caller
            .context()
            .deadline()
            .into_iter()
            .fold(Instant::now() + CLAIM_WITHIN, Instant::min);
        let mut expiry = JoinSet::new();
        let expire = async move {
            let _ = timeout_at(expires, async {
                shutting_down.await;
                sleep(CLAIM_WITHIN_SHUTDOWN).await;
            })
            .await;
            drop((parked.take(&owner, token), held));
        };
        expiry.spawn_on(expire, &node.runtime);
        self.is_used.store(true, Ordering::Relaxed);
        let mut responses = self.responses.lock();
        let own = responses.entry(address).or_default();
        let first = (own.len() >= MAX_SUBSCRIPTIONS)
            .then(|| own.iter().min_by_key(|(_, entry)| entry.expires));
        let evicted = first.flatten().map(|(token, _)| *token).and_then(|token| own.remove(&token));
        own.insert(token, Entry { rest, expires, _expiry: expiry });
        // The stream is the application's, so it is dropped after the lock.
        drop((responses, evicted));
        token
    }

    fn take(&self, caller: &Address, token: u64) -> Option<Entry> {
        let mut responses = self.responses.lock();
        let own = responses.get_mut(caller)?;
        let taken = own.remove(&token);
        if own.is_empty() {
            responses.remove(caller);
        }
        taken
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Sends the rest of the response whose token is the `request`.
    pub(super) async fn resume(
        &self,
        caller: &Peer,
        request: &[u8],
        out: Out,
    ) -> Result<(), CallError> {
        let token = request.try_into().ok().map(u64::from_be_bytes);
        let taken = token.and_then(|token| self.take(caller.address(), token));
        let Entry { rest, _expiry, .. } = taken.ok_or(CallError::NoHandler)?;
        rest(out).await.map(drop)
    }

    /// During a shutdown, waits until `caller` can have no further response to claim.
    pub(super) async fn drained(&self, caller: &Peer) {
        caller.0.limits().responded().await;
        self.waiting.closed().await;
    }
}
