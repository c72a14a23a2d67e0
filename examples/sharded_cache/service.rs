//! The cache. Each key lives on two members, and any member takes requests for it.

use std::collections::HashMap;
use std::error::Error;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use cluster_quic::foca::{Changes, Swim};
use cluster_quic::group::Group;
use cluster_quic::status::Status;
use cluster_quic::{Address, ClusterTransport, Feed, Method, Topic, WeakTransport};
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

const REPLICAS: usize = 2;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry<V> {
    value: V,
    written: SystemTime,
}

/// Streams each changed key that has this prefix.
pub(crate) const WATCH: Feed<String, String> = Feed::new("cache/watch");
const INVALIDATE: Topic<String> = Topic::new("cache/invalidate");

pub(crate) struct Cache<V> {
    node: WeakTransport,
    own: Address,
    members: Group,
    /// The keys that this member owns.
    shard: Mutex<HashMap<String, Entry<V>>>,
    /// Copies of what it has read from the owners. A read in flight has `None`, so that an invalidation is noticed.
    near: Mutex<HashMap<String, Option<V>>>,
    changes: broadcast::Sender<String>,
}

impl<V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Cache<V> {
    // For clients.
    pub(crate) const GET: Method<String, Option<V>, Status> = Method::new("cache/get");
    pub(crate) const PUT: Method<(String, V), (), Status> = Method::new("cache/put");
    // For the owners of a key.
    const LOAD: Method<String, Option<V>, Status> = Method::new("cache/load").idempotent();
    const STORE: Method<(String, Entry<V>), (), Status> = Method::new("cache/store");

    pub(crate) fn start(node: &ClusterTransport, swim: &Swim) -> Result<(), Box<dyn Error>> {
        let cache = Arc::new(Self {
            node: node.downgrade(),
            own: node.address().clone(),
            members: swim.group(),
            shard: Mutex::default(),
            near: Mutex::default(),
            changes: broadcast::Sender::new(1024),
        });
        Self::GET.serve_with(node, cache.clone(), |cache, _, key| cache.get(key))?;
        Self::PUT
            .serve_with(node, cache.clone(), |cache, _, (key, value)| cache.put(key, value))?;
        Self::LOAD.serve_with(node, cache.clone(), |cache, _, key| ready(Ok(cache.load(&key))))?;
        Self::STORE.serve_with(node, cache.clone(), |cache, _, (key, entry)| {
            cache.store(key, entry);
            ready(Ok(()))
        })?;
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
        tokio::spawn(cache.rebalance(swim.changes()));
        Ok(())
    }

    async fn get(self: Arc<Self>, key: String) -> Result<Option<V>, Status> {
        if let Some(value) = self.near.lock().unwrap().entry(key.clone()).or_default() {
            return Ok(Some(value.clone()));
        }
        let value = self.members.owners(&key, REPLICAS).any(Self::LOAD, &key).await?;
        self.near.lock().unwrap().entry(key).and_modify(|copy| copy.clone_from(&value));
        Ok(value)
    }

    /// One replica is enough while the other is away.
    async fn put(self: Arc<Self>, key: String, value: V) -> Result<(), Status> {
        let write = (key.clone(), Entry { value, written: SystemTime::now() });
        match self.members.owners(&key, REPLICAS).all(Self::STORE, &write).fail_fast().await {
            Err(partial) if partial.responses.is_empty() => return Err(partial.into()),
            _ => {}
        }
        for (member, error) in INVALIDATE.broadcast(&self.node, self.members.members(), &key).await
        {
            eprintln!("{member} has not confirmed an invalidation: {error}");
        }
        Ok(())
    }

    fn load(&self, key: &str) -> Option<V> {
        self.shard.lock().unwrap().get(key).map(|entry| entry.value.clone())
    }

    /// The later write wins.
    fn store(&self, key: String, entry: Entry<V>) {
        let mut shard = self.shard.lock().unwrap();
        if shard.get(&key).is_none_or(|old| old.written <= entry.written) {
            shard.insert(key, entry);
        }
    }

    /// Copies each key to its owners when a member comes or goes, and drops those that this member owns no more.
    async fn rebalance(self: Arc<Self>, mut changes: Changes) {
        let cache = &*self;
        while changes.recv().await.is_some() {
            let shard = self.shard.lock().unwrap().clone();
            let copy = |write: (String, Entry<V>)| async move {
                let owners = cache.members.owners(&write.0, REPLICAS);
                let stored = owners.all(Self::STORE, &write).fail_fast().await;
                if stored.is_ok_and(|owners| owners.iter().all(|(owner, ())| *owner != cache.own)) {
                    cache.shard.lock().unwrap().remove(&write.0);
                }
            };
            iter(shard).for_each_concurrent(64, copy).await;
        }
    }
}
