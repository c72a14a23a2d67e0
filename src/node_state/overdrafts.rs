//! [`Overdrafts`]: the methods whose further calls must wait for memory.

use std::sync::Arc;

use tokio::sync::Notify;

use crate::util::sync::RwLock;

/// The name of each call whose response exists already, although there was no capacity for it.
#[derive(Debug, Default, Clone)]
pub(crate) struct Overdrafts(Arc<List>);

#[derive(Debug, Default)]
struct List {
    names: RwLock<Vec<Arc<str>>>,
    removed: Notify,
}

impl Overdrafts {
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.names.read().iter().any(|other| **other == *name)
    }

    /// Lists `name` until the result is dropped.
    pub(crate) fn add(&self, name: &Arc<str>) -> Overdraft {
        self.0.names.write().push(Arc::clone(name));
        Overdraft { list: Arc::clone(&self.0), name: Arc::clone(name) }
    }

    /// Waits until `name` is not listed. Cancel-safe.
    pub(crate) async fn cleared(&self, name: &str) {
        loop {
            let removed = self.0.removed.notified();
            if !self.contains(name) {
                return;
            }
            removed.await;
        }
    }
}

/// An entry in [`Overdrafts`].
pub(crate) struct Overdraft {
    list: Arc<List>,
    name: Arc<str>,
}

impl Drop for Overdraft {
    fn drop(&mut self) {
        let mut names = self.list.names.write();
        if let Some(n) = names.iter().position(|name| *name == self.name) {
            names.swap_remove(n);
        }
        drop(names);
        self.list.removed.notify_waiters();
    }
}
