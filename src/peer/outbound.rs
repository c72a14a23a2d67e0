//! What waits to be sent to one peer. Each tell lane has a bounded queue, and keeps sent tells until they are
//! acknowledged. Gossip has a queue in which newer gossip replaces the oldest.
//!
//! A small tell is encoded directly into its lane's buffer, under the lane's lock. A large one is encoded before.
//!
//! The frames of a lane are numbered from 0. The numbers go on over connections and over restarts of the peer,
//! so `accepted = acknowledged + lost + pending` can be read off at any moment:
//!
//! ```text
//!        acked        sent          next
//!          │ in flight  │   queued    │
//!   ───────┴────────────┴─────────────┴──►  sequence numbers
//! ```
//!
//! A message to an actor passes its outbox before the lane (`outboxes`), and can stay pending after its `Ack` (`deferred`).

use bytes::Bytes;

use crate::error::{BudgetScope, CallError};
use crate::telemetry::event::LostReason;
use crate::wire::frame::{FrameError, RemoteTellRef};
use crate::wire::lane::TargetHash;

mod budget;
mod chunk;
mod deferred;
mod gossip;
mod lane;
mod lanes;
mod moves;
pub(crate) mod outboxes;
mod pace;
mod placements;
mod queue;
mod receipts;
mod returned;
#[cfg(test)]
mod tests;
mod ticket;

/// The locks and notifications that a lane uses. Tests replace them with those of a concurrency checker.
mod sync {
    pub(super) use tokio::sync::{AcquireError, Notify, Semaphore};

    pub(super) use crate::util::sync::{Mutex, MutexGuard};
}

use crate::util::byte_semaphore;
use crate::wire::frame::CHUNK;
pub(crate) use budget::{Budget, PeerBudget};
pub(crate) use gossip::GossipQueue;
pub(crate) use lane::TellLane;
pub(crate) use lanes::{Routed, TellLanes};
use pace::Load;
pub(crate) use queue::Numbering;
pub(crate) use receipts::{LostTell, Receipt};
pub(crate) use ticket::Ticket;

/// How many bytes `tell_when_ready` may run ahead of its lane's writer. With more, tells would no longer be in
/// the processor's caches when they are sent.
const AHEAD: usize = 1024 * 1024;

/// How many accepted bytes use up one unit of a task's tokio budget. tokio lets a task use about 128 units
/// before it yields, so that is 256 KiB of tells of any size. With a unit for each tell, tiny ones would leave in
/// small writes, and large ones would keep the thread for milliseconds.
const UNIT: u64 = 2 * 1024;

/// Frames and chunks with fewer bytes are small.
const SMALL: usize = 4 * 1024;

/// If more chunks than this are sent and not acknowledged, the writer pauses after each small one, until somebody waits for a tell.
const CROWD: usize = 64;

/// Why a tell or gossip was not accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refused {
    Full(BudgetScope),
    Closed,
    Quarantined,
    Frame(FrameError),
    /// The tell has to take another lane. [`TellLanes`] tries again then.
    Moved,
}

/// A tell that is offered to a lane.
pub(crate) trait Claim {
    fn tell(&self) -> &RemoteTellRef<'_>;

    /// Called under the lane's lock, just before the tell gets this sequence `number`. Returns whether the lane is still the right one.
    fn claim(&self, number: u64, is_empty: bool) -> bool;

    /// The target in whose window the tell counts. The lane hands back a [`Ticket`] when the tell is handled or lost.
    fn window(&self) -> Option<TargetHash> {
        None
    }

    /// The frames of this tell and of further ones to the same target, if they are encoded already. The lane takes all or none, and
    /// [claims](Self::claim) the last number.
    fn batch(&self) -> Option<&Batch> {
        None
    }
}

/// Whole frames of tells to one target.
pub(crate) struct Batch {
    pub(crate) frames: Bytes,
    pub(crate) count: u64,
}

/// For a lane that stands alone.
impl Claim for RemoteTellRef<'_> {
    fn tell(&self) -> &RemoteTellRef<'_> {
        self
    }

    fn claim(&self, _: u64, _: bool) -> bool {
        true
    }
}

/// The result of a successful push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pushed {
    /// The tell's sequence number.
    pub(crate) number: u64,
    pub(crate) wake: Wake,
    /// How much of the task's budget the push uses up: see [`UNIT`].
    pub(crate) units: usize,
}

/// Which task has to act after a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wake {
    /// None: the right task knows already.
    Nobody,
    /// The lane's writer, which waits on [`TellLane::ready`]. It has been woken.
    Writer,
    /// The peer's driver, because the lane has no writer yet. The caller must wake it.
    Driver,
}

/// Frames of one lane that were lost together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Loss {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
    pub(crate) reason: LostReason,
    pub(crate) cause: Cause,
    /// How many of the frames, counted from the first, were sent over a connection.
    pub(crate) sent: u64,
    /// The frames themselves, in order.
    pub(crate) chunks: Vec<Bytes>,
}

/// Why the peer has run no handler for a tell, if it has said so.
pub(crate) type Cause = Option<std::sync::Arc<CallError>>;

/// The right of one writer to take a lane's chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attached {
    pub(crate) epoch: u64,
    /// The sequence number of the first frame that the writer gets.
    pub(crate) first: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    Chunk {
        bytes: Bytes,
        /// The writer should pause, so that the next chunk is larger: see [`CROWD`]. [`TellLane::ready`] ends the pause.
        crowded: bool,
    },
    /// Nothing waits. The writer should wait on [`TellLane::ready`].
    Nothing,
    /// The writer was detached or replaced, and must stop.
    Detached,
    /// The gossip queue is closed and empty. The writer should end the lane.
    Closed,
}
