//! The lanes of an association, and what each of them guarantees.
//!
//! | lane | id | priority | limit | when full | after a lost connection |
//! |---|---|---|---|---|---|
//! | control | 0 | 20 | one message of each kind | a newer message replaces the older | sent again |
//! | gossip | 1 | 10 | bytes | the oldest is dropped and counted | not sent again |
//! | tell 0..N | 2.. | -10 | bytes | the tell is refused, or waits | sent again, from where the peer stopped |

use std::fmt;

use serde::{Deserialize, Serialize};

/// The most tell lanes that a node may have.
pub const MAX_TELL_LANES: u8 = 16;

/// How many lanes one association has at most, in each direction.
pub(crate) const MAX_STREAMS: u8 = FIRST_TELL + MAX_TELL_LANES;

const FIRST_TELL: u8 = 2;

/// A lane of an association. Displays as `control`, `gossip` or `tell 3`.
///
/// The enum is exhaustive. If a later release adds another kind of lane, it gets a type of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum Lane {
    /// The hello exchange, acknowledgements and goodbyes.
    Control,
    /// Membership gossip.
    Gossip,
    /// Tells. A target keeps its lane while it has unacknowledged tells.
    Tell(u8),
}

/// Stands for the target path of a tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TargetHash(pub(crate) u64);

impl TargetHash {
    #[inline]
    pub(crate) fn of(target_path: &[u8]) -> Self {
        // This hash is not on the wire. It is our own, so that a target prefers the same lane when a library is
        // updated: multiply and fold over 8-byte words, as in wyhash.
        const K: u64 = 0x9e37_79b9_7f4a_7c15;
        let fold = |h: u64, word: u64| {
            let wide = u128::from(h ^ word) * u128::from(K | 1);
            (wide as u64) ^ ((wide >> 64) as u64)
        };
        let (words, rest) = target_path.as_chunks::<8>();
        let mut hash = K ^ target_path.len() as u64;
        for word in words {
            hash = fold(hash, u64::from_le_bytes(*word));
        }
        // The last 1 to 7 bytes, filled up with zeros. In a longer text read its last 8 bytes, and shift out
        // those that are hashed already.
        let last = match target_path.last_chunk::<8>() {
            Some(_) if rest.is_empty() => 0,
            Some(last) => u64::from_le_bytes(*last) >> (64 - 8 * rest.len()),
            None => rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        Self(fold(fold(hash, last), K))
    }

    /// Which of so many tell `lanes` the target takes while that one is idle.
    pub(crate) fn preferred_lane(self, lanes: u8) -> u8 {
        // Maps the hash to 0..lanes without a division (Lemire 2019).
        ((u128::from(self.0) * u128::from(lanes)) >> 64) as u8
    }
}

impl Lane {
    /// The lane's number in the stream header.
    pub(crate) fn id(self) -> u8 {
        match self {
            Self::Control => 0,
            Self::Gossip => 1,
            Self::Tell(n) => FIRST_TELL + n,
        }
    }

    pub(crate) fn from_id(id: u8) -> Option<Self> {
        match id {
            0 => Some(Self::Control),
            1 => Some(Self::Gossip),
            FIRST_TELL..MAX_STREAMS => Some(Self::Tell(id - FIRST_TELL)),
            _ => None,
        }
    }
}

impl From<Lane> for u8 {
    fn from(lane: Lane) -> u8 {
        lane.id()
    }
}

impl TryFrom<u8> for Lane {
    type Error = UnknownLane;

    fn try_from(id: u8) -> Result<Self, UnknownLane> {
        Self::from_id(id).ok_or(UnknownLane { id })
    }
}

/// A number that belongs to no lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown lane {id}")]
#[non_exhaustive]
pub struct UnknownLane {
    /// The number.
    pub id: u8,
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Control => f.write_str("control"),
            Self::Gossip => f.write_str("gossip"),
            Self::Tell(n) => write!(f, "tell {n}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preferred_lane(path: &str, lanes: u8) -> u8 {
        TargetHash::of(path.as_bytes()).preferred_lane(lanes)
    }

    #[test]
    fn every_id_names_one_lane() {
        for id in 0..=u8::MAX {
            match Lane::from_id(id) {
                Some(lane) => assert_eq!(lane.id(), id),
                None => assert!(id >= MAX_STREAMS),
            }
        }
    }

    #[test]
    fn an_unknown_lane_is_named_in_the_error() {
        let error = Lane::try_from(MAX_STREAMS).unwrap_err();
        assert_eq!((error.id, &*error.to_string()), (18, "unknown lane 18"));
        assert_eq!(Lane::try_from(17), Ok(Lane::Tell(15)));
    }

    #[test]
    fn a_target_always_prefers_the_same_lane() {
        // These numbers must never change, so that figures per lane stay comparable between versions.
        assert_eq!(preferred_lane("akka.quic://s@h:1/user/a", 16), 13);
        assert_eq!(preferred_lane("akka.quic://s@h:1/user/b", 16), 14);
        assert_eq!(preferred_lane("", 16), 13);
        for (path, lane) in [
            ("/user/target-00", 10),
            ("/", 2),
            ("/a", 10),
            ("/user", 13),
            ("/users/", 0),
            ("/users/b", 0),
            ("/users/bc", 2),
            ("/user/éü/0123", 14),
        ] {
            assert_eq!(preferred_lane(path, 16), lane, "{path}");
        }
    }

    #[test]
    fn targets_spread_over_the_lanes() {
        for lanes in 1..=MAX_TELL_LANES {
            let mut count = vec![0_u32; usize::from(lanes)];
            for i in 0..16_000 {
                count[usize::from(preferred_lane(&format!("/user/actor-{i}"), lanes))] += 1;
            }
            let fair = 16_000 / u32::from(lanes);
            assert!(count.iter().all(|&n| n > fair * 8 / 10 && n < fair * 12 / 10), "{count:?}");
        }
    }
}
