//! The cache. Each key lives on three members, and any member takes requests for it.
//!
//! The owners of a key come from the configured members, dead ones included, so the quorums of a write and a later read always
//! share a member. SWIM's live members would not do, because each side of a partition would find its own owners. They are enough
//! for notifications.

use std::collections::HashMap;
use std::error::Error;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use cluster_quic::foca::{Change, Changes, Swim};
use cluster_quic::group::Group;
use cluster_quic::status::Status;
use cluster_quic::{Address, ClusterTransport, Feed, Method, Topic, WeakTransport};
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

const REPLICAS: usize = 3;
const QUORUM: usize = 2;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry<V> {
    value: V,
    written: SystemTime,
}

/// Streams each changed key that has this prefix.
pub(crate) const WATCH: Feed<String, String> = Feed::new("cache/watch");
const CHANGED: Topic<String> = Topic::new("cache/changed");

pub(crate) struct Cache<V> {
    node: WeakTransport,
    configured: Group,
    live: Group,
    /// The keys that this member owns.
    shard: Mutex<HashMap<String, Entry<V>>>,
    changes: broadcast::Sender<String>,
}

impl<V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Cache<V> {
    // For clients.
    pub(crate) const GET: Method<String, Option<V>, Status> = Method::new("cache/get");
    pub(crate) const PUT: Method<(String, V), (), Status> = Method::new("cache/put");
    // For the owners of a key.
    const LOAD: Method<String, Option<Entry<V>>, Status> = Method::new("cache/load");
    const STORE: Method<(String, Entry<V>), (), Status> = Method::new("cache/store");

    pub(crate) fn start(
        node: &ClusterTransport,
        configured: &[Address],
        swim: &Swim,
    ) -> Result<(), Box<dyn Error>> {
        let cache = Arc::new(Self {
            node: node.downgrade(),
            configured: Group::new(node, configured),
            live: swim.group(),
            shard: Mutex::default(),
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
        CHANGED.serve_with(node, cache.clone(), |cache, _, key| async move {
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
        tokio::spawn(cache.refill(swim.changes()));
        Ok(())
    }

    async fn get(self: Arc<Self>, key: String) -> Result<Option<V>, Status> {
        let copies =
            self.configured.owners(&key, REPLICAS).quorum(QUORUM, Self::LOAD, &key).await?;
        let latest = copies.into_iter().filter_map(|(_, entry)| entry).max_by_key(|e| e.written);
        Ok(latest.map(|entry| entry.value))
    }

    async fn put(self: Arc<Self>, key: String, value: V) -> Result<(), Status> {
        let write = (key.clone(), Entry { value, written: SystemTime::now() });
        self.configured.owners(&key, REPLICAS).quorum(QUORUM, Self::STORE, &write).await?;
        // A member that is away has no watchers to notify.
        let _unconfirmed = CHANGED.broadcast(&self.node, self.live.members(), &key).await;
        Ok(())
    }

    fn load(&self, key: &str) -> Option<Entry<V>> {
        self.shard.lock().unwrap().get(key).cloned()
    }

    /// The later write wins.
    fn store(&self, key: String, entry: Entry<V>) {
        let mut shard = self.shard.lock().unwrap();
        if shard.get(&key).is_none_or(|old| old.written <= entry.written) {
            shard.insert(key, entry);
        }
    }

    /// Copies its keys to each member that comes back. A member keeps its shard in memory, so it restarts empty, and no second
    /// member may restart until it is refilled. A database would keep the shard on disk instead.
    async fn refill(self: Arc<Self>, mut changes: Changes) {
        while let Some(change) = changes.recv().await {
            let (Change::Up(member) | Change::Replaced { new: member, .. }) = change else {
                continue;
            };
            let (cache, member) = (&*self, &member.address);
            let shard = cache.shard.lock().unwrap().clone();
            let copy = |write: (String, Entry<V>)| async move {
                if cache.configured.owners(&write.0, REPLICAS).members().contains(member)
                    && let Err(error) = Self::STORE.call(&cache.node, member, &write).await
                {
                    eprintln!("{member} lacks {}: {error}", write.0);
                }
            };
            iter(shard).for_each_concurrent(64, copy).await;
        }
    }
}
