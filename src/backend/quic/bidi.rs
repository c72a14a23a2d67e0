//! Watches both directions of a byte stream over QUIC.

use std::sync::Arc;

use super::flow::{Inbound, Outbound};
use crate::backend::{BidiError, Ends, StreamMonitor, Waiting};

pub(super) struct QuicMonitor {
    pub(super) outbound: Arc<Outbound>,
    pub(super) inbound: Arc<Inbound>,
}

impl StreamMonitor for QuicMonitor {
    fn send_verdict(&self, verdict: Result<(), u64>) {
        self.outbound.send_verdict(verdict);
    }

    fn verdict(self: Arc<Self>) -> Waiting<Result<(), BidiError>> {
        Box::pin(async move { self.outbound.verdict().await })
    }

    fn ends(self: Arc<Self>) -> Waiting<Ends> {
        Box::pin(async move {
            let receiving = self.inbound.ended().await;
            // Last, because this wait costs a task with a timer.
            let sending = self.outbound.end().await;
            Ends { sending, receiving }
        })
    }

    fn sending_ended(self: Arc<Self>) -> Waiting<()> {
        Box::pin(async move { self.outbound.ended().await })
    }

    fn receiving_ended(self: Arc<Self>) -> Waiting<()> {
        Box::pin(async move { _ = self.inbound.ended().await })
    }

    fn charge_unread(&self) {
        self.inbound.charge_unread();
    }

    fn set_read_ahead(&self, bytes: usize) {
        self.outbound.set_read_ahead(bytes as u64);
    }

    fn lift_window(&self) {
        self.outbound.lift_window();
    }

    fn unread(&self) -> usize {
        self.inbound.unread()
    }
}
