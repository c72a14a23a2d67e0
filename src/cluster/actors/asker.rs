//! [`Asker`]: the node to which a reply goes.

use std::cell::RefCell;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::wire::address::Address;

/// The address of an asking node, with its text. Each ask carries that, and printing and parsing it are slow.
#[derive(Debug, Clone)]
pub(super) struct Asker(Arc<(Address, String)>);

impl Asker {
    pub(super) fn new(address: Address) -> Self {
        let text = address.to_string();
        Self(Arc::new((address, text)))
    }

    pub(super) fn address(&self) -> &Address {
        &self.0.0
    }

    pub(super) fn text(&self) -> &str {
        &self.0.1
    }
}

impl Serialize for Asker {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

impl<'de> Deserialize<'de> for Asker {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        thread_local! {
            /// Asks arrive in runs from one node.
            static LATEST: RefCell<Option<Asker>> = const { RefCell::new(None) };
        }
        let text = String::deserialize(deserializer)?;
        LATEST.with_borrow_mut(|latest| match latest {
            Some(latest) if latest.text() == text => Ok(latest.clone()),
            _ => Ok(latest.insert(Self::new(text.parse().map_err(D::Error::custom)?)).clone()),
        })
    }
}
