//! The messages that other tasks send to a peer's driver.

use tokio::sync::oneshot;

use super::association::LinkId;
use super::hello::Candidate;
use crate::backend::BackendLink;
use crate::error::AssociationError;

/// A message to a peer's driver. It is sent in a box, because each driver's inbox reserves memory for 32 messages.
pub(crate) enum DriverInput<L: BackendLink> {
    /// The peer has dialled this node and sent its hello.
    Incoming(Box<Candidate<L>>),
    /// The peer's transport has answered our dial. The dial goes on when `proceed` is sent.
    HandshakeDone {
        id: LinkId,
        link: L,
        proceed: oneshot::Sender<()>,
    },
    /// Our dial was accepted.
    Dialled {
        link: LinkId,
        candidate: Box<Candidate<L>>,
    },
    DialFailed {
        link: LinkId,
        error: AssociationError,
    },
    /// The peer's host says that the port of a link is closed.
    Rejected,
    /// A link has ended, or one of its tasks has failed.
    Ended {
        link: LinkId,
        reason: AssociationError,
    },
}
