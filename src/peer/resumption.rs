//! [`Resumption`]: the little that a node needs of a forgotten peer to continue its session.

use super::inbound::Positions;
use super::outbound::Numbering;
use super::shared::{DriverHistory, PeerCore};

/// With this the peer cannot tell that it was forgotten. It resends its unacknowledged tells instead of reporting them lost, and
/// both nodes drop duplicates as before.
pub(crate) struct Resumption {
    session: u64,
    received: Positions,
    /// Only the lanes that were used, each with its index.
    sent: Box<[(usize, Numbering)]>,
    driver: DriverHistory,
}

impl PeerCore {
    /// No tell may be pending or in a handler.
    pub(crate) fn resumption(&self, driver: DriverHistory) -> Resumption {
        let lanes = self.lanes.iter().enumerate();
        Resumption {
            session: self.instance.session,
            received: self.inbound.positions(),
            sent: lanes.filter_map(|(n, lane)| Some((n, lane.numbering()?))).collect(),
            driver,
        }
    }

    /// Continues the session of an earlier record. This one must be unused.
    pub(crate) fn resume(&mut self, Resumption { session, received, sent, driver }: Resumption) {
        self.instance.session = session;
        self.driver_history = driver;
        if let Some(incarnation) = received.incarnation() {
            self.status().incarnation = Some(incarnation);
            self.lanes.iter().for_each(|lane| drop(lane.restart(incarnation)));
        }
        self.inbound.continue_at(received);
        for (n, numbering) in sent {
            self.lanes[n].continue_at(numbering);
        }
    }
}
