//! Handlers that users set and remove at any time: by name, or one for the node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use tokio::sync::watch;

use crate::admission::incoming::MethodLimit;
use crate::error::{HandlerExists, HandlerId};
use crate::payload::grpc::service_of;
use crate::util::sync::RwLock;

/// The kind of an [`Intercepted`](crate::handles::Intercepted) request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RequestKind {
    /// A call of a [`Method`](crate::Method), or a raw one.
    Call,
    /// A subscription to a [`Feed`](crate::Feed).
    Feed,
    /// An [`Upload`](crate::Upload) or a [`Duplex`](crate::Duplex).
    TypedStream,
    /// A [`ByteStream`](crate::ByteStream).
    ByteStream,
    /// A message of a [`Topic`](crate::Topic), or a raw tell. Only incoming ones are intercepted.
    Tell,
    /// A message of a [`GossipTopic`](crate::GossipTopic). Only incoming ones are intercepted. Gossip never waits, so the
    /// message is dropped if the interceptor waits for anything before it proceeds.
    Gossip,
    /// An RPC of any kind through the feature `tonic`. Its name is its path, such as `/helloworld.Greeter/SayHello`.
    Grpc,
}

/// How a handler was set.
#[derive(Clone)]
pub(crate) struct Registration {
    pub(crate) kind: RequestKind,
    /// `None` for the handler of all other tells.
    pub(crate) name: Option<Arc<str>>,
}

impl Registration {
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub(crate) fn id(&self) -> HandlerId<'_> {
        let Some(name) = self.name() else { return HandlerId::Tells };
        match self.kind {
            RequestKind::Call => HandlerId::Call(name),
            RequestKind::Feed => HandlerId::Feed(name),
            RequestKind::TypedStream => HandlerId::TypedStream(name),
            RequestKind::ByteStream => HandlerId::ByteStream(name),
            RequestKind::Tell => HandlerId::TellsAt(name),
            RequestKind::Grpc => HandlerId::Grpc(name),
            RequestKind::Gossip => HandlerId::GossipTopic(name),
        }
    }
}

pub(crate) struct Entry<H> {
    pub(crate) registration: Registration,
    /// Whether dropping the handler's future stops the handler.
    pub(crate) cancellable: bool,
    /// Whether the handler of a call only forwards it, and so need not wait for the application's runtime.
    pub(crate) runs_on_transport: bool,
    /// Whether the handler of a call waits for a deferred start.
    pub(crate) awaits_start: bool,
    pub(crate) limit: Option<MethodLimit>,
    /// Each response of its calls that is charged to the node's memory holds a receiver.
    pub(crate) unsent: watch::Sender<()>,
    pub(crate) handler: H,
}

impl<H> Entry<H> {
    pub(crate) fn new(kind: RequestKind, name: Option<&str>, handler: H) -> Self {
        let registration = Registration { kind, name: name.map(Arc::from) };
        Self {
            registration,
            cancellable: true,
            runs_on_transport: false,
            awaits_start: true,
            limit: None,
            unsent: watch::Sender::default(),
            handler,
        }
    }
}

/// Here and in a [`Table`], a handler is dropped only while the lock is free, because its `drop` is the user's code.
pub(crate) struct Slot<H>(RwLock<Option<Arc<H>>>);

impl<H> Default for Slot<H> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<H> Slot<H> {
    pub(crate) fn set(&self, id: HandlerId<'_>, handler: H) -> Result<(), HandlerExists> {
        match &mut *self.0.write() {
            Some(_) => return Err(HandlerExists::new(id)),
            free => *free = Some(Arc::new(handler)),
        }
        Ok(())
    }

    /// Returns the handler that was set.
    pub(crate) fn replace(&self, handler: Option<H>) -> Option<Arc<H>> {
        std::mem::replace(&mut *self.0.write(), handler.map(Arc::new))
    }

    pub(crate) fn remove(&self) -> bool {
        self.replace(None).is_some()
    }

    /// Whether another handler is set in place of the `former`.
    pub(crate) fn has_replaced(&self, former: &Arc<H>) -> bool {
        self.0.read().as_ref().is_some_and(|present| !Arc::ptr_eq(present, former))
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.read().is_some()
    }

    pub(crate) fn get(&self) -> Option<Arc<H>> {
        self.0.read().clone()
    }
}

pub(crate) struct Table<H>(RwLock<BTreeMap<Box<str>, Arc<Entry<H>>>>);

impl<H> Default for Table<H> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<H> Table<H> {
    pub(crate) fn set(
        &self,
        kind: RequestKind,
        name: &str,
        handler: H,
    ) -> Result<(), HandlerExists> {
        self.insert(name, Entry::new(kind, Some(name), handler))
    }

    pub(crate) fn insert(&self, key: &str, entry: Entry<H>) -> Result<(), HandlerExists> {
        match self.0.write().entry(key.into()) {
            Occupied(_) => return Err(HandlerExists::new(entry.registration.id())),
            Vacant(free) => free.insert(Arc::new(entry)),
        };
        Ok(())
    }

    pub(crate) fn remove(&self, key: &str) -> bool {
        let removed = self.0.write().remove(key);
        removed.is_some()
    }

    pub(crate) fn get(&self, key: &str) -> Option<Arc<Entry<H>>> {
        self.0.read().get(key).cloned()
    }

    /// The handler of the gRPC service that `path` names, or else the one for all other services.
    pub(crate) fn get_service(&self, path: &str) -> Option<Arc<Entry<H>>> {
        self.get(service_of(path)?).or_else(|| self.get(""))
    }

    /// Of the handlers that are `eligible`, the one for `path`, or for the longest part of it that ends before a `/`.
    pub(crate) fn get_for_path(
        &self,
        path: &str,
        eligible: impl Fn(&H) -> bool,
    ) -> Option<Arc<Entry<H>>> {
        let is_prefix = |key: &str| {
            path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        // Goes back through the handlers and not through the parts of the path, because a peer chooses how many parts there are. A
        // longer prefix sorts after a shorter one.
        let (handlers, mut bound) = (self.0.read(), Included(path));
        loop {
            let (key, entry) = handlers.range::<str, _>((Unbounded, bound)).next_back()?;
            if is_prefix(key) && eligible(&entry.handler) {
                return Some(Arc::clone(entry));
            }
            // Any prefix before this key is one of the part that it shares with the path.
            let same = key.chars().zip(path.chars()).take_while(|(own, other)| own == other);
            let shared = &path[..same.map(|(own, _)| own.len_utf8()).sum()];
            bound = if shared == &**key { Excluded(shared) } else { Included(shared) };
        }
    }

    /// Sorted by name.
    pub(crate) fn registrations(&self) -> Vec<Registration> {
        self.0.read().values().map(|entry| entry.registration.clone()).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_path_finds_what_a_scan_of_all_handlers_finds(
            keys in prop::collection::btree_map("[aäö/-]{0,4}", any::<bool>(), 0..40),
            path in "[aäö/-]{0,6}",
        ) {
            let handlers = Table::default();
            for (key, is_eligible) in &keys {
                handlers.set(RequestKind::Tell, key, (key, *is_eligible)).unwrap();
            }
            let is_prefix = |key: &str| path == key || path.starts_with(&format!("{key}/"));
            let scanned = keys.iter().rfind(|(key, is_eligible)| **is_eligible && is_prefix(key));
            let found = handlers.get_for_path(&path, |(_, is_eligible)| *is_eligible);
            prop_assert_eq!(found.map(|entry| entry.handler.0), scanned.map(|(key, _)| key));
        }
    }

    #[test]
    fn longest_prefix_wins() {
        let handlers = Table::default();
        for name in ["snapshot", "snapshot/old", "a"] {
            handlers.set(RequestKind::ByteStream, name, name).unwrap();
        }
        let get = |name| handlers.get_for_path(name, |_| true).map(|entry| entry.handler);
        assert_eq!(get("snapshot"), Some("snapshot"));
        assert_eq!(get("snapshot/17"), Some("snapshot"));
        assert_eq!(get("snapshot/old/17/x"), Some("snapshot/old"));
        assert_eq!([get("snapshots"), get("b/a"), get("")], [None; 3]);
        assert!(handlers.set(RequestKind::ByteStream, "a", "b").is_err());
    }
}
