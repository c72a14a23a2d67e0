//! Tells heavy loss from the loss that a link has by chance.

/// If more than this part of the packets is lost, the rate is lowered whatever the delay, because the buffer may be
/// too small to hold a queue that shows.
const LOSS_LIMIT: f64 = 0.05;

/// How many of the last packets were acknowledged, and how many lost.
#[derive(Debug, Clone, Default)]
pub(super) struct Losses {
    acked: f64,
    pub(super) lost: f64,
}

impl Losses {
    /// Both counts are halved at this many packets, so that older ones count less.
    const SPAN: f64 = 1000.0;
    /// Fewer lost packets may be chance.
    const FEW: f64 = 15.0;

    pub(super) fn add_acked(&mut self, packets: f64) {
        self.acked += packets;
        if self.acked + self.lost > Self::SPAN {
            self.acked /= 2.0;
            self.lost /= 2.0;
        }
    }

    pub(super) fn are_many(&self) -> bool {
        self.lost > Self::FEW && self.lost > LOSS_LIMIT * (self.acked + self.lost)
    }
}
