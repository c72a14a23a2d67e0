//! Handlers that users set and remove at any time: by name, or one for the node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{HandlerExists, HandlerId};
use crate::sync::RwLock;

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

    pub(crate) fn remove(&self) -> bool {
        let removed = self.0.write().take();
        removed.is_some()
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.read().is_some()
    }

    pub(crate) fn get(&self) -> Option<Arc<H>> {
        self.0.read().clone()
    }
}

pub(crate) struct Named<H> {
    handlers: RwLock<BTreeMap<Box<str>, Arc<H>>>,
    removals: AtomicU64,
}

impl<H> Default for Named<H> {
    fn default() -> Self {
        Self { handlers: RwLock::default(), removals: AtomicU64::new(0) }
    }
}

impl<H> Named<H> {
    pub(crate) fn set<'a>(
        &self,
        name: &'a str,
        id: impl FnOnce(&'a str) -> HandlerId<'a>,
        handler: H,
    ) -> Result<(), HandlerExists> {
        let mut handlers = self.handlers.write();
        match handlers.entry(name.into()) {
            Entry::Occupied(_) => Err(HandlerExists::new(id(name))),
            Entry::Vacant(free) => {
                free.insert(Arc::new(handler));
                Ok(())
            }
        }
    }

    pub(crate) fn remove(&self, name: &str) -> bool {
        // The handler is dropped after the lock is free, because its `drop` is the user's code.
        let removed = self.handlers.write().remove(name);
        self.removals.fetch_add(1, Ordering::Release);
        removed.is_some()
    }

    /// While this stays the same, each handler that was looked up since is still set.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<H>> {
        self.handlers.read().get(name).cloned()
    }

    /// The handler for `name`, or for the longest part of it that ends before a `/`.
    pub(crate) fn get_for_path(&self, name: &str) -> Option<Arc<H>> {
        let handlers = self.handlers.read();
        let serves = |part: &str| {
            let rest = name.strip_prefix(part);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        // Goes through the handlers and not through the parts of the name, because a peer chooses how many parts there are.
        let (_, handler) =
            handlers.iter().filter(|(part, _)| serves(part)).max_by_key(|(part, _)| part.len())?;
        Some(Arc::clone(handler))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.handlers.read().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handler_of_the_longest_part_gets_the_stream() {
        let handlers = Named::default();
        for name in ["snapshot", "snapshot/old", "a"] {
            handlers.set(name, HandlerId::ByteStream, name).unwrap();
        }
        let get = |name| handlers.get_for_path(name).map(|handler| *handler);
        assert_eq!(get("snapshot"), Some("snapshot"));
        assert_eq!(get("snapshot/17"), Some("snapshot"));
        assert_eq!(get("snapshot/old/17/x"), Some("snapshot/old"));
        assert_eq!([get("snapshots"), get("b/a"), get("")], [None; 3]);
        assert!(handlers.set("a", HandlerId::ByteStream, "b").is_err());
    }
}
