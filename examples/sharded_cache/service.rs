//! The cache. Each key lives on one member, and any member takes requests for it.

use std::collections::HashMap;
use std::error::Error;
use std::future::ready;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use cluster_quic::foca::{NodeId, Swim};
use cluster_quic::{Address, ClusterTransport, Feed, Method, MethodError, Topic, WeakTransport};
use futures_util::stream::unfold;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;
use tokio::time::sleep;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry<V> {
    pub(crate) value: V,
    written: SystemTime,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum CacheError {
    /// The member is leaving, and has not done it.
    Leaving,
    NoOwner(String),
}

type Entries<V> = Vec<(String, Entry<V>)>;

/// Streams each changed key that has this prefix.
pub(crate) const WATCH: Feed<String, String> = Feed::new("cache/watch");
const INVALIDATE: Topic<String> = Topic::new("cache/invalidate");

pub(crate) struct Cache<V> {
    node: WeakTransport,
    own: Address,
    swim: Arc<Swim>,
    /// The keys that this member owns. `None` once it leaves.
    shard: Mutex<Option<HashMap<String, Entry<V>>>>,
    /// Copies of what it has read from the owners. A read in flight has `None`, so that an invalidation is noticed.
    near: Mutex<HashMap<String, Option<V>>>,
    changes: broadcast::Sender<String>,
}

impl<V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Cache<V> {
    // For clients.
    pub(crate) const GET: Method<String, Option<V>, CacheError> = Method::new("cache/get");
    pub(crate) const PUT: Method<(String, V), (), CacheError> = Method::new("cache/put");
    // For the owner of a key.
    const LOAD: Method<String, Option<V>, CacheError> = Method::new("cache/load");
    const STORE: Method<Entries<V>, (), CacheError> = Method::new("cache/store");

    pub(crate) fn start(
        node: &ClusterTransport,
        swim: Arc<Swim>,
    ) -> Result<Arc<Self>, Box<dyn Error>> {
        let cache = Arc::new(Self {
            node: node.downgrade(),
            own: node.address().clone(),
            swim,
            shard: Mutex::new(Some(HashMap::new())),
            near: Mutex::default(),
            changes: broadcast::Sender::new(1024),
        });
        Self::GET.serve_with(node, cache.clone(), |cache, _, key| cache.get(key))?;
        Self::PUT
            .serve_with(node, cache.clone(), |cache, _, (key, value)| cache.put(key, value))?;
        Self::LOAD.serve_with(node, cache.clone(), |cache, _, key| ready(cache.load(&key)))?;
        Self::STORE.serve_with(node, cache.clone(), |cache, _, new| ready(cache.store(new)))?;
        INVALIDATE.serve_with(node, cache.clone(), |cache, _, key| async move {
            cache.near.lock().unwrap().remove(&key);
            let _ = cache.changes.send(key);
        })?;
        WATCH.serve_with(node, cache.clone(), |cache, _, prefix| {
            // A watcher that lags behind loses its subscription, and so knows that it has missed changes.
            let keys = unfold((cache.changes.subscribe(), prefix), |(mut changes, prefix)| async {
                loop {
                    let key = changes.recv().await.ok()?;
                    if key.starts_with(&prefix) {
                        return Some((key, (changes, prefix)));
                    }
                }
            });
            async { Ok(keys) }
        })?;
        tokio::spawn(Arc::clone(&cache).rebalance());
        Ok(cache)
    }

    async fn get(self: Arc<Self>, key: String) -> Result<Option<V>, CacheError> {
        if let Some(value) = self.near.lock().unwrap().entry(key.clone()).or_default() {
            return Ok(Some(value.clone()));
        }
        let value = self.at_owner(&key, Self::LOAD, &key).await?;
        self.near.lock().unwrap().entry(key).and_modify(|copy| copy.clone_from(&value));
        Ok(value)
    }

    async fn put(self: Arc<Self>, key: String, value: V) -> Result<(), CacheError> {
        let entry = Entry { value, written: SystemTime::now() };
        self.at_owner(&key, Self::STORE, &vec![(key.clone(), entry)]).await?;
        for (member, error) in INVALIDATE.broadcast(&self.node, self.swim.all_members(), &key).await
        {
            eprintln!("{member} has not confirmed an invalidation: {error}");
        }
        Ok(())
    }

    /// Forwards a request to the key's owner, which may be this member. Both methods are idempotent, so it tries again
    /// until the members agree on a new owner.
    async fn at_owner<Q: Serialize, R: DeserializeOwned>(
        &self,
        key: &str,
        method: Method<Q, R, CacheError>,
        request: &Q,
    ) -> Result<R, CacheError> {
        let mut error = MethodError::Application(CacheError::Leaving);
        for _ in 0..150 {
            let owner = owner(&self.swim.all_members(), key).ok_or(CacheError::Leaving)?;
            match method.call(&self.node, &owner, request).fail_fast().await {
                Ok(response) => return Ok(response),
                Err(latest) => error = latest,
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(CacheError::NoOwner(format!("{error:?}")))
    }

    fn load(&self, key: &str) -> Result<Option<V>, CacheError> {
        let shard = self.shard.lock().unwrap();
        Ok(shard.as_ref().ok_or(CacheError::Leaving)?.get(key).map(|entry| entry.value.clone()))
    }

    /// The later write wins.
    fn store(&self, entries: Entries<V>) -> Result<(), CacheError> {
        let mut shard = self.shard.lock().unwrap();
        let shard = shard.as_mut().ok_or(CacheError::Leaving)?;
        for (key, entry) in entries {
            if shard.get(&key).is_none_or(|old| old.written <= entry.written) {
                shard.insert(key, entry);
            }
        }
        Ok(())
    }

    /// Transfers keys to their new owners when members come and go.
    async fn rebalance(self: Arc<Self>) {
        loop {
            let members = self.swim.all_members();
            let is_foreign = |key: &String, _: &mut _| {
                owner(&members, key).is_some_and(|owner| owner != self.own)
            };
            let foreign = self
                .shard
                .lock()
                .unwrap()
                .as_mut()
                .map(|shard| shard.extract_if(is_foreign).collect());
            let Some(foreign) = foreign else { return };
            let _ = self.store(self.transfer(foreign, &members).await);
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the entries that their owners have not taken.
    async fn transfer(&self, entries: Entries<V>, members: &[NodeId]) -> Entries<V> {
        let mut shards = HashMap::<_, Entries<V>>::new();
        for (key, entry) in entries {
            shards
                .entry(owner(members, &key).unwrap_or(self.own.clone()))
                .or_default()
                .push((key, entry));
        }
        let mut left = Vec::new();
        for (owner, shard) in shards {
            if Self::STORE.call(&self.node, &owner, &shard).fail_fast().await.is_err() {
                left.extend(shard);
            }
        }
        left
    }

    /// Leaves the cluster, and hands the shard to the other members.
    pub(crate) async fn leave(&self) {
        let (others, shard) = (self.swim.members(), self.shard.lock().unwrap().take());
        self.transfer(shard.into_iter().flatten().collect(), &others).await;
        self.swim.leave().await;
    }
}

/// Rendezvous hashing: a change of members moves only the keys of that member.
fn owner(members: &[NodeId], key: &str) -> Option<Address> {
    let weight = |address: &&Address| {
        let mut hasher = DefaultHasher::new();
        (address, key).hash(&mut hasher);
        hasher.finish()
    };
    members.iter().map(|member| &member.address).max_by_key(weight).cloned()
}
