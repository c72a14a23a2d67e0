//! [`Reading`]: what the rules for many flows learn from one measured packet.

/// One measured packet, and the flow's state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    /// Its delay above the least, and an estimate of the queue that the least delay includes.
    pub(super) visible: f64,
    pub(super) hidden: f64,
    /// The estimate of the link's [jitter](super::jitter).
    pub(super) jitter: f64,
    /// Since the last one was sent.
    pub(super) passed: f64,
    /// What the flow has really sent of late, which may be less than the pacer's rate.
    pub(super) sending: f64,
    /// That of the link, if probes have measured it.
    pub(super) capacity: Option<f64>,
    pub(super) cross_traffic: CrossTraffic,
}

/// What the flow knows of others on its link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum CrossTraffic {
    /// Probes have shown that it is alone.
    None,
    Unknown,
    /// A queue stands that is no jitter.
    Suspected,
    Competing,
}
