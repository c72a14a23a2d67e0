//! The holders that each peer has.

use std::sync::Arc;

use super::holder::Name;
use super::{Account, Holder, Need};
use crate::wire::address::Address;

#[derive(Debug)]
pub(crate) struct PeerMemory {
    pub(crate) account: Arc<Account>,
    pub(crate) address: Arc<Address>,
    /// What its connections and their lanes take at least.
    pub(crate) connections: Arc<Holder>,
    /// The credit of its connections, and the bytes that have arrived with it.
    pub(crate) read_ahead: Arc<Holder>,
    /// The windows that single streams were granted.
    pub(crate) windows: Arc<Holder>,
    /// What byte streams have written, until the peer has it.
    pub(crate) send_buffers: Arc<Holder>,
    /// The items of typed streams that flow control holds back.
    pub(crate) unsent_items: Arc<Holder>,
    /// The first windows of the streams that this node has asked for, and the bytes that have left a window but not reached the application.
    pub(crate) unread: Arc<Holder>,
    pub(crate) gossip: Arc<Holder>,
    pub(crate) tells: Arc<Holder>,
    /// Its messages that wait for this node's actors.
    pub(crate) mailboxes: Arc<Holder>,
    /// Requests up to 64 KiB. Larger ones have a holder for each method.
    pub(crate) requests: Arc<Holder>,
    pub(crate) arriving: Arc<Holder>,
    pub(crate) queued_gossip: Arc<Holder>,
    pub(crate) queued_tells: Arc<Holder>,
    pub(crate) calls: Arc<Holder>,
    pub(crate) nested_calls: Arc<Holder>,
    pub(crate) streams: Arc<Holder>,
    pub(crate) opened_streams: Arc<Holder>,
}

impl PeerMemory {
    pub(crate) fn new(account: &Arc<Account>, address: &Address) -> Arc<Self> {
        let address = Arc::new(address.clone());
        let holder = |need, what| {
            Holder::new(account, need, Name { what, peer: Arc::clone(&address), method: None })
        };
        Arc::new(Self {
            connections: holder(Need::Minimum, "the connection to"),
            read_ahead: holder(Need::ReadAhead, "unread data from"),
            windows: holder(Need::Ordinary, "windows of streams from"),
            send_buffers: holder(Need::Ordinary, "data of streams to"),
            unsent_items: holder(Need::ReadAhead, "unsent items to"),
            unread: holder(Need::Urgent, "unread items from"),
            gossip: holder(Need::Urgent, "gossip from"),
            tells: holder(Need::Ordinary, "tells from"),
            mailboxes: holder(Need::Ordinary, "messages in mailboxes from"),
            requests: holder(Need::Ordinary, "requests from"),
            arriving: holder(Need::Ordinary, "responses and items from"),
            queued_gossip: holder(Need::Urgent, "gossip to"),
            queued_tells: holder(Need::Urgent, "tells to"),
            calls: holder(Need::Urgent, "calls from"),
            nested_calls: holder(Need::Urgent, "nested calls from"),
            streams: holder(Need::Urgent, "streams from"),
            opened_streams: holder(Need::Urgent, "streams to"),
            account: Arc::clone(account),
            address,
        })
    }

    /// A new holder for the entities that run on this peer, which is the node itself.
    pub(crate) fn for_entities(&self) -> Arc<Holder> {
        let name = Name { what: "entities on", peer: Arc::clone(&self.address), method: None };
        Holder::new(&self.account, Need::Urgent, name)
    }

    /// A new holder for the requests or the responses of one `method`.
    pub(crate) fn for_method(&self, what: &'static str, method: &str) -> Arc<Holder> {
        let name = Name { what, peer: Arc::clone(&self.address), method: Some(method.into()) };
        Holder::new(&self.account, Need::Ordinary, name)
    }
}
