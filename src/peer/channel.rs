//! [`Channel`]: one connection to a peer, as its lanes, calls and byte streams see it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::sleep;
use tracing::Span;

use super::outbound::Next;
use super::{Peer, PeerCore};
use crate::error::AssociationError;
use crate::lane::Lane;
use crate::link::{LaneWriter, Link};
use crate::wire::control::{Extensions, Instance, Resume, stream_header};
use crate::wire::typed::unpack_frames;

/// How long a writer waits for more tells if its lane holds many small segments, so that the next one is larger.
const COALESCE: Duration = Duration::from_millis(1);

pub(crate) struct Channel<L> {
    pub(crate) peer: Arc<PeerCore>,
    pub(crate) link: L,
    /// The association's tracing span. The spans of its lanes and calls are children of it.
    pub(crate) span: Span,
    pub(crate) extensions: Extensions,
    /// The peer's instance.
    pub(crate) instance: Instance,
    pub(crate) inbound_epoch: u64,
    /// Where our hello asked the peer to continue its lanes.
    pub(crate) resume: Option<Resume>,
    /// Set when our control lane is open. Other lanes may be opened only after it.
    pub(crate) control_open: SetOnce<()>,
    /// Set when another connection has replaced this one. Tells and their acknowledgements go over that one.
    pub(crate) replaced: SetOnce<()>,
    /// Each call and byte stream over the link has a receiver.
    pub(crate) users: watch::Sender<()>,
}

impl<L: Link> Channel<L> {
    /// The peer, with this link's identity.
    pub(crate) fn sender(&self) -> Peer {
        Peer(Arc::clone(&self.peer), Default::default(), self.link.identity(), Default::default())
    }

    /// Opens a lane whose first message has the number `first`, and writes all that `take` returns. `ready` says when there
    /// is more.
    pub(crate) async fn write_lane(
        &self,
        lane: Lane,
        first: u64,
        ready: &Notify,
        take: impl Fn() -> Next,
    ) -> Result<(), AssociationError> {
        self.control_open.wait().await;
        let mut writer = self.link.open_lane(lane).await?;
        writer.write(stream_header(lane, first)).await?;
        loop {
            match take() {
                Next::Chunk { bytes, crowded } => {
                    self.peer.context_confirmed().await;
                    writer
                        .write(if self.extensions.packed { bytes } else { unpack_frames(bytes) })
                        .await?;
                    if crowded {
                        // quinn is slow with many small segments, and holds a lock meanwhile that gossip needs too.
                        sleep(COALESCE).await;
                    }
                }
                Next::Nothing => ready.notified().await,
                Next::Detached => {
                    // Another writer has taken over. The wake-up may have been meant for it, so pass it on.
                    ready.notify_one();
                    return Ok(());
                }
                Next::Closed => return writer.finish().await,
            }
        }
    }
}
