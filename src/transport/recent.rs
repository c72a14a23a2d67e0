//! Remembers the peer to which a thread keeps sending, so that a stream of small messages needs no lookup for each.

use std::cell::RefCell;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Weak};

use super::WeakTransport;
use super::weak::WeakInner;
use crate::error::PeerError;
use crate::peer::PeerCore;
use crate::wire::address::Address;

#[derive(Default)]
struct Recent {
    /// Where the address of the latest message was in memory. Only a repeated one is worth remembering.
    place: usize,
    /// Weak, because a node forgets only peers that nobody holds.
    peer: Option<(WeakInner, Weak<PeerCore>)>,
}

thread_local! {
    static RECENT: RefCell<Recent> = RefCell::default();
}

impl WeakTransport {
    /// Like [`core_of`](Self::core_of).
    #[inline]
    pub(crate) fn recent_core_of(&self, address: &Address) -> Result<Arc<PeerCore>, PeerError> {
        let place = std::ptr::from_ref(address).addr();
        let remembered = RECENT.try_with(|recent| {
            let mut recent = recent.borrow_mut();
            (std::mem::replace(&mut recent.place, place) == place).then(|| {
                let (_, peer) =
                    recent.peer.as_ref().filter(|(node, _)| node.ptr_eq(&self.inner))?;
                peer.upgrade()
            })
        });
        let Ok(Some(remembered)) = remembered else { return self.core_of(address) };
        // Either `Registry::forget` sees this reference, or this sees its flag.
        fence(Ordering::SeqCst);
        let is_valid = |peer: &Arc<PeerCore>| {
            !peer.is_forgotten.load(Ordering::Relaxed)
                && peer.address == *address
                && self.inner.strong_count() > 0
                && !peer.node.ended.initialized()
        };
        remembered.filter(is_valid).map_or_else(|| self.look_up_and_remember(address), Ok)
    }

    #[cold]
    fn look_up_and_remember(&self, address: &Address) -> Result<Arc<PeerCore>, PeerError> {
        let peer = self.core_of(address)?;
        // A node's messages to itself go to a hidden address, which would never match.
        let weak = (peer.address == *address).then(|| (self.inner.clone(), Arc::downgrade(&peer)));
        RECENT.with_borrow_mut(|recent| recent.peer = weak);
        Ok(peer)
    }
}
