//! Reads the statistics of the transport and the daemon at one moment, in a form that the display can use.

use std::time::Duration;

use atomr_cluster::{DaemonSnapshot, MemberStatus};
use cluster_quic::cli_support::escape;
use cluster_quic::observability::{
    Lane, LaneStats, LinkStats, PeerState, PeerStats, ReceivedStats,
};

use super::counter::Counted;
use crate::words::short;

/// A node's statistics at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) members: Vec<(String, Status)>,
    pub(crate) leader: Option<String>,
    pub(crate) peers: Vec<PeerSample>,
    /// Tells received for `/user/load`, and for other targets.
    pub(crate) load: Counted,
    pub(crate) others: Counted,
    /// How long the oldest unanswered gossip probe has waited.
    pub(crate) gossip_waits: Option<Duration>,
}

/// A member's status, with fewer values than atomr's own. Users see the names of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Joining,
    Up,
    Leaving,
    Exiting,
    Down,
}

impl From<MemberStatus> for Status {
    fn from(status: MemberStatus) -> Self {
        match status {
            MemberStatus::Joining => Self::Joining,
            MemberStatus::WeaklyUp | MemberStatus::Up => Self::Up,
            MemberStatus::Leaving => Self::Leaving,
            MemberStatus::Exiting => Self::Exiting,
            MemberStatus::Down | MemberStatus::Removed => Self::Down,
        }
    }
}

/// One peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerSample {
    pub(crate) address: String,
    pub(crate) link: Link,
    pub(crate) incarnation: Option<String>,
    pub(crate) figures: Option<LinkStats>,
    /// The bytes of tells sent that the peer has not acknowledged yet.
    pub(crate) in_flight_bytes: u64,
    pub(crate) lanes: Vec<LaneSample>,
}

/// The state of the association with a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    Connected,
    /// How long it has been tried.
    Connecting(Duration),
    Idle,
    Quarantined,
}

/// One lane in both directions. All counters begin when the peer became known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LaneSample {
    pub(crate) queued_bytes: u64,
    pub(crate) in_flight_bytes: u64,
    pub(crate) out_tells: u64,
    pub(crate) out_bytes: u64,
    pub(crate) in_tells: u64,
    pub(crate) in_bytes: u64,
    pub(crate) lost: u64,
}

impl LaneSample {
    pub(crate) fn add(&mut self, other: &Self) {
        self.queued_bytes += other.queued_bytes;
        self.in_flight_bytes += other.in_flight_bytes;
        self.out_tells += other.out_tells;
        self.out_bytes += other.out_bytes;
        self.in_tells += other.in_tells;
        self.in_bytes += other.in_bytes;
        self.lost += other.lost;
    }

    /// Returns what was counted since `before`, and the present numbers of waiting bytes.
    pub(crate) fn since(&self, before: &Self) -> Self {
        Self {
            queued_bytes: self.queued_bytes,
            in_flight_bytes: self.in_flight_bytes,
            out_tells: self.out_tells.saturating_sub(before.out_tells),
            out_bytes: self.out_bytes.saturating_sub(before.out_bytes),
            in_tells: self.in_tells.saturating_sub(before.in_tells),
            in_bytes: self.in_bytes.saturating_sub(before.in_bytes),
            lost: self.lost.saturating_sub(before.lost),
        }
    }
}

impl Sample {
    /// Combines the statistics of the transport and the daemon.
    pub(crate) fn new(peers: &[PeerStats], daemon: &DaemonSnapshot) -> Self {
        let mut members: Vec<_> = daemon.state.members.iter().collect();
        members.sort_by_key(|member| member.address.to_string());
        let members =
            members.iter().map(|m| (short(&escape(&m.address.to_string())), m.status.into()));
        let mut peers: Vec<_> = peers.iter().map(PeerSample::from).collect();
        peers.sort_by(|a, b| a.address.cmp(&b.address));
        Self {
            members: members.collect(),
            leader: daemon.leader.as_ref().map(|leader| short(&escape(&leader.to_string()))),
            peers,
            ..Self::default()
        }
    }
}

impl From<&PeerStats> for PeerSample {
    fn from(peer: &PeerStats) -> Self {
        let link = match peer.state {
            _ if peer.quarantined.is_some() => Link::Quarantined,
            PeerState::Connected => Link::Connected,
            PeerState::Connecting => Link::Connecting(peer.unreachable_for.unwrap_or_default()),
            _ => Link::Idle,
        };
        Self {
            address: short(&peer.address),
            link,
            incarnation: peer.incarnation.map(|incarnation| incarnation.to_string()),
            figures: peer.link,
            in_flight_bytes: peer.tells().in_flight_bytes,
            lanes: lanes(&peer.lanes, &peer.received),
        }
    }
}

/// Returns the lanes by number. A peer may use more lanes for sending than this node does, or fewer.
fn lanes(out: &[(Lane, LaneStats)], received: &[(Lane, ReceivedStats)]) -> Vec<LaneSample> {
    let mut lanes = Vec::new();
    let mut at = |lane: &Lane| -> Option<usize> {
        let Lane::Tell(number) = *lane else { return None };
        let place = usize::from(number);
        lanes.resize(lanes.len().max(place + 1), LaneSample::default());
        Some(place)
    };
    let out: Vec<_> = out.iter().filter_map(|(lane, stats)| Some((at(lane)?, stats))).collect();
    let received: Vec<_> =
        received.iter().filter_map(|(lane, stats)| Some((at(lane)?, stats))).collect();
    for (place, stats) in out {
        let lane: &mut LaneSample = &mut lanes[place];
        lane.queued_bytes = stats.queued_bytes;
        lane.in_flight_bytes = stats.in_flight_bytes;
        lane.out_tells = stats.acknowledged_frames;
        lane.out_bytes = stats.acknowledged_bytes;
        lane.lost = stats.lost_in_all().frames;
    }
    for (place, stats) in received {
        lanes[place].in_tells = stats.delivered_frames;
        lanes[place].in_bytes = stats.delivered_bytes;
    }
    lanes
}
