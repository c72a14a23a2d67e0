//! The handles of ended streams that a member keeps, as an application does in a map of its clients.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

/// So many of the first handles of each [`Role`] stay for the member's whole life.
const PERMANENT: usize = 4;
/// So many of the latest stay too, so that later connections also have some.
const RECENT: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    ByteStreamCaller,
    ByteStreamHandler,
    DuplexCaller,
    DuplexHandler,
    Subscriber,
    UploadHandler,
}

#[derive(Default)]
pub(crate) struct Kept(Mutex<BTreeMap<Role, VecDeque<Box<dyn Send>>>>);

impl Kept {
    pub(crate) fn add(&self, role: Role, handles: impl Send + 'static) {
        let mut roles = self.0.lock().unwrap();
        let kept = roles.entry(role).or_default();
        kept.push_back(Box::new(handles));
        if kept.len() > PERMANENT + RECENT {
            kept.remove(PERMANENT);
        }
    }
}
