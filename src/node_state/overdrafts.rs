//! [`Overdrafts`]: the calls whose handlers are throttled.

use tokio::sync::Notify;

use crate::util::sync::RwLock;

/// The name of each call whose response exists already, and waits for capacity.
#[derive(Debug, Default)]
pub(crate) struct Overdrafts {
    names: RwLock<Vec<Box<str>>>,
    removed: Notify,
}

impl Overdrafts {
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.names.read().iter().any(|other| **other == *name)
    }

    /// Lists `name` until the result is dropped.
    pub(crate) fn add<'a>(&'a self, name: &'a str) -> Overdraft<'a> {
        self.names.write().push(name.into());
        Overdraft { list: self, name }
    }

    /// Waits until `name` is not listed. Cancel-safe.
    pub(crate) async fn cleared(&self, name: &str) {
        loop {
            let removed = self.removed.notified();
            if !self.contains(name) {
                return;
            }
            removed.await;
        }
    }
}

/// An entry in [`Overdrafts`].
pub(crate) struct Overdraft<'a> {
    list: &'a Overdrafts,
    name: &'a str,
}

impl Drop for Overdraft<'_> {
    fn drop(&mut self) {
        let mut names = self.list.names.write();
        if let Some(n) = names.iter().position(|name| **name == *self.name) {
            names.swap_remove(n);
        }
        drop(names);
        self.list.removed.notify_waiters();
    }
}
