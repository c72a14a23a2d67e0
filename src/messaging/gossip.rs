//! Gossip, from the sender's call to the receiver's inbox or topic. Its queue is state of the [peer](crate::peer).

pub(crate) mod membership;
pub(crate) mod read;
pub(crate) mod send;

use std::sync::{OnceLock, Weak};

use tokio::sync::SetOnce;

use self::membership::MembershipReceiver;
use crate::messaging::sink::GossipReceiver;
use crate::peer::Peer;
use crate::peer::pipeline::table::{Slot, Table};

/// A node's handlers for gossip.
#[derive(Default)]
pub(crate) struct GossipHandlers {
    /// It is empty once the node has ended, so that whoever reads the inbox learns of it.
    pub(crate) inbox: Slot<Box<dyn GossipReceiver>>,
    pub(crate) has_inbox: SetOnce<()>,
    pub(crate) topics: Table<TopicHandler>,
    pub(crate) has_topics: SetOnce<()>,
    membership: OnceLock<Weak<dyn MembershipReceiver>>,
}

/// Decodes and handles a payload, or says why it cannot be decoded.
pub(crate) type TopicHandler = Box<dyn Fn(&Peer, &[u8]) -> Result<(), String> + Send + Sync>;
