//! The surroundings of a pair of nodes, whatever its transport.

use std::sync::Arc;

use cluster_quic::DevCa;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::places::{Place, Places};
use super::sink::Sink;
use crate::probe::Delay;

/// What a pair needs beside its variant.
pub(super) struct Setting<'a> {
    pub(super) ca: &'a DevCa,
    pub(super) places: &'a Places,
    pub(super) place: Place,
    pub(super) sink: Arc<Sink>,
    pub(super) epoch: Instant,
    pub(super) heard: mpsc::UnboundedSender<Delay>,
    /// Bytes that one tell lane takes; the default without.
    pub(super) lane_budget: Option<usize>,
}
