//! Divides a saturated link between calls, tells and byte streams.
//!
//! quinn's priorities are strict, and streams of one priority take turns by the packet. So unequal priorities starve a class,
//! and with equal ones 256 calls leave a tell lane 1/257 of the link. Here the three classes have equal priority, and a
//! class is raised while it has had less than its share. No write is held back, so the link never idles.
//!
//! A new priority applies only from a stream's next packet. So the first stream of a raised class to send keeps the others of its class
//! waiting too, and they have to take [turns](Turn).

use crate::backend::Traffic;
use crate::wire::lane::Lane;

/// Stream priorities, from the lowest. The first is quinn's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    Shared,
    /// The stream's class has had less than its share.
    Underserved,
    /// The stream has little to send, like a sparse flow in FQ-CoDel (RFC 8290).
    Sparse,
    Reserved,
    Gossip,
    Control,
    FlowStream,
}

/// The kinds of traffic that share what the strict priorities leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Calls,
    Tells,
    ByteStreams,
}

impl Class {
    pub(super) const ALL: [Self; 3] = [Self::Calls, Self::Tells, Self::ByteStreams];
}

/// How a stream gets its priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    Strict(Priority),
    Share(Class),
    /// Small calls, each of which would be sparse on a stream of its own.
    Batch,
}

impl Policy {
    pub(super) fn class(self) -> Option<Class> {
        match self {
            Self::Strict(_) => None,
            Self::Share(class) => Some(class),
            Self::Batch => Some(Class::Calls),
        }
    }
}

impl From<Traffic> for Policy {
    fn from(traffic: Traffic) -> Self {
        match traffic {
            Traffic::Lane(Lane::Control) => Self::Strict(Priority::Control),
            Traffic::Lane(Lane::Gossip) => Self::Strict(Priority::Gossip),
            Traffic::ReservedCall => Self::Strict(Priority::Reserved),
            Traffic::Lane(Lane::Tell(_)) => Self::Share(Class::Tells),
            Traffic::Call => Self::Share(Class::Calls),
            Traffic::Batch => Self::Batch,
            Traffic::ByteStream => Self::Share(Class::ByteStreams),
        }
    }
}

/// Each class is entitled to this fraction of the link.
const SHARE: u64 = 4;

/// How far an idle class may save up its share, in bytes.
const BURST: u64 = 64 * 1024;

/// A stream with at most so many unacknowledged bytes is sparse.
pub(super) const SPARSE: u64 = 4 * 1024;

/// The sparse streams of a class go first for this fraction of the link, so that a flood of them starves nothing.
const SPARSE_SHARE: u64 = 8;
const SPARSE_BURST: u64 = 4 * SPARSE;

/// The same burst for batches, in bytes. No batch begins beside a backlog, so it is for those that a new backlog catches.
const BATCH_BURST: u64 = 64 * 1024;

/// What a class has in quinn, apart from its sparse streams.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Backlog {
    pub(super) streams: u32,
    pub(super) bytes: u64,
}

/// Numbers the pieces that a class has delivered while it was raised.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Turn(u32);

/// The accounts of the classes, for one period in which streams compete.
#[derive(Debug, Default)]
pub(super) struct Shares([Account; 3]);

#[derive(Debug, Default)]
struct Account {
    /// The bytes that the class is entitled to, less those that it has delivered.
    deficit: i64,
    /// Whether another class has more streams, and so gains from taking turns.
    outnumbered: bool,
    /// How many of its streams have a backlog.
    streams: u32,
    turn: Turn,
    /// How much of [`SPARSE_BURST`] is used up.
    sparse: u64,
    /// How much of [`BATCH_BURST`] is used up.
    batched: u64,
}

impl Shares {
    /// The priority for a write of `len` bytes, after which its stream has `unacked` bytes in quinn.
    pub(super) fn on_write(&mut self, class: Class, len: u64, unacked: u64) -> Priority {
        let account = &mut self.0[class as usize];
        if unacked <= SPARSE && account.sparse + len <= SPARSE_BURST {
            account.sparse += len;
            return Priority::Sparse;
        }
        self.priority(class)
    }

    /// The priority for a write of `len` bytes to a batch.
    pub(super) fn on_batch(&mut self, len: u64) -> Priority {
        let account = &mut self.0[Class::Calls as usize];
        if account.batched + len <= BATCH_BURST {
            account.batched += len;
            return Priority::Sparse;
        }
        self.priority(Class::Calls)
    }

    pub(super) fn on_ack(&mut self, class: Class, bytes: u64) {
        self.0[class as usize].deficit -= bytes as i64;
    }

    /// A raised stream of `class` has delivered a piece.
    pub(super) fn take_turn(&mut self, class: Class) -> Turn {
        let turn = &mut self.0[class as usize].turn;
        turn.0 = turn.0.wrapping_add(1);
        *turn
    }

    /// Whether each other stream of `class` could have had a turn since `last`. That is true for one stream at least.
    pub(super) fn is_due(&self, class: Class, last: Option<Turn>) -> bool {
        let Account { turn, streams, .. } = self.0[class as usize];
        last.is_none_or(|last| turn.0.wrapping_sub(last.0) >= streams.saturating_sub(1))
    }

    /// Accounts for `sent` more bytes on the link. `cwnd` is the congestion window.
    pub(super) fn advance(&mut self, sent: u64, cwnd: u64, backlogs: [Backlog; 3]) {
        let most = backlogs.iter().map(|backlog| backlog.streams).max().unwrap_or(0);
        // A raised class overshoots by what it sends until the acknowledgements arrive. More than that was capacity which
        // the others did not want, and is not paid back.
        let debt = (cwnd + 2 * BURST) as i64;
        for (account, backlog) in self.0.iter_mut().zip(backlogs) {
            account.sparse = account.sparse.saturating_sub(sent / SPARSE_SHARE);
            account.batched = account.batched.saturating_sub(sent / SPARSE_SHARE);
            account.outnumbered = backlog.streams < most;
            account.streams = backlog.streams;
            let deficit = account.deficit + (sent / SHARE) as i64;
            account.deficit = deficit.clamp(-debt, (backlog.bytes + BURST) as i64);
        }
    }

    /// The priority of the class's streams that are not sparse.
    pub(super) fn priority(&self, class: Class) -> Priority {
        let account = &self.0[class as usize];
        if account.outnumbered && account.deficit >= 0 {
            Priority::Underserved
        } else {
            Priority::Shared
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outnumbered_class_is_raised_for_a_quarter_of_the_link() {
        let backlogs = [256, 1, 0].map(|streams| Backlog { streams, bytes: 100_000 });
        let (mut shares, mut raised) = (Shares::default(), 0);
        for _ in 0..1000 {
            shares.advance(10_000, 50_000, backlogs);
            assert_eq!(shares.priority(Class::Calls), Priority::Shared);
            if shares.priority(Class::Tells) == Priority::Underserved {
                shares.on_ack(Class::Tells, 10_000);
                raised += 1;
            }
        }
        assert!((249..=251).contains(&raised), "{raised}");
    }

    #[test]
    fn a_stream_is_raised_again_after_the_others_of_its_class() {
        let mut shares = Shares::default();
        shares.advance(0, 0, [256, 3, 1].map(|streams| Backlog { streams, bytes: 100_000 }));
        let turns = [(); 3].map(|()| Some(shares.take_turn(Class::Tells)));
        assert_eq!(turns.map(|last| shares.is_due(Class::Tells, last)), [true, false, false]);
        let only = Some(shares.take_turn(Class::ByteStreams));
        assert!(shares.is_due(Class::ByteStreams, only) && shares.is_due(Class::Tells, None));
    }

    #[test]
    fn a_flood_of_small_writes_uses_up_the_allowance_of_its_own_class() {
        let mut shares = Shares::default();
        let mut sparse = |class| shares.on_write(class, 1024, 1024) == Priority::Sparse;
        assert_eq!((0..100).filter(|_| sparse(Class::Calls)).count(), 16);
        assert!(sparse(Class::Tells));
    }
}
