//! [`NegotiatedLink`]: one connection to a peer, as its lanes, calls and byte streams see it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify, SetOnce, watch};
use tracing::Span;

use super::outbound::Next;
use super::{Peer, PeerCore};
use crate::backend::{BackendLink, LaneWriter};
use crate::error::AssociationError;
use crate::util::standby::time::timeout;
use crate::util::yielding::Starts;
use crate::wire::control::{Instance, Resume, stream_header};
use crate::wire::frame::{next_frame, topic_message};
use crate::wire::lane::Lane;
use crate::wire::typed::MEMBERSHIP_TOPIC;

/// How long a writer waits for more tells if its lane holds many small segments, so that the next one is larger.
const COALESCE: Duration = Duration::from_millis(1);

pub(crate) struct NegotiatedLink<L> {
    pub(crate) peer: Arc<PeerCore>,
    pub(crate) link: L,
    /// The association's tracing span. The spans of its lanes and calls are children of it.
    pub(crate) span: Span,
    /// The peer's instance.
    pub(crate) instance: Instance,
    /// How many lanes the peer uses for its tells.
    pub(crate) tell_lanes: u8,
    pub(crate) inbound_epoch: u64,
    /// Where our hello asked the peer to continue its lanes.
    pub(crate) resume: Option<Resume>,
    /// Set when our control lane is open. Other lanes may be opened only after it.
    pub(crate) control_open: SetOnce<()>,
    /// Set when another connection has replaced this one. Tells and their acknowledgements go over that one.
    pub(crate) replaced: SetOnce<()>,
    /// Each call, batch and byte stream over the link has a receiver.
    pub(crate) users: watch::Sender<()>,
    /// Batches take turns to start their calls.
    pub(crate) starts: Mutex<Starts>,
}

impl<L: BackendLink> NegotiatedLink<L> {
    /// The peer, with this link's identity.
    pub(crate) fn sender(&self) -> Peer {
        Peer::with_identity(Arc::clone(&self.peer), self.link.identity())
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
                    if has_request(lane, &bytes) {
                        self.peer.context_confirmed().await;
                    }
                    writer.write(bytes).await?;
                    if crowded {
                        // quinn is slow with many small segments, and holds a lock meanwhile that gossip needs too.
                        let _ = timeout(COALESCE, ready.notified()).await;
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

/// Whether `chunk` has a message whose handler gets a context. The gossip of membership protocols has none, because they answer anybody.
fn has_request(lane: Lane, mut chunk: &[u8]) -> bool {
    let mut frames = std::iter::from_fn(|| next_frame(&mut chunk));
    let is_request =
        |frame| topic_message(frame).is_some_and(|it| it.target_path != MEMBERSHIP_TOPIC);
    lane != Lane::Gossip || frames.any(is_request)
}
