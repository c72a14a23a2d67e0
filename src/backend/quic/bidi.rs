//! Watches both directions of a byte stream over QUIC.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::flow::{Inbound, Outbound};
use crate::backend::{BidiError, Ends, StreamMonitor, Waiting};
use crate::wire::bidi::OWN_CODES;

pub(super) struct QuicMonitor {
    pub(super) outbound: Arc<Outbound>,
    pub(super) inbound: Arc<Inbound>,
    /// For a peer that sends no verdicts: how long its refusal may lag behind its acknowledgement.
    pub(super) refusal_lag: Option<Duration>,
}

impl StreamMonitor for QuicMonitor {
    fn send_verdict(&self, verdict: Result<(), u64>) {
        self.outbound.send_verdict(verdict);
    }

    fn verdict(self: Arc<Self>) -> Waiting<Result<(), BidiError>> {
        Box::pin(async move {
            let Some(lag) = self.refusal_lag else { return self.outbound.verdict().await };
            match timeout(lag, self.inbound.end().wait()).await {
                Ok(refusal @ Err(BidiError::Reset(1..OWN_CODES))) => refusal.clone(),
                _ => Ok(()),
            }
        })
    }

    fn ends(self: Arc<Self>) -> Waiting<Ends> {
        Box::pin(async move {
            // Without a flow stream, the end behind unread bytes stays unknown if the connection ends.
            let unknown = async {
                match self.outbound.end().await {
                    lost @ Err(BidiError::Link(_)) => {
                        self.inbound.end().get().unwrap_or(&lost).clone()
                    }
                    _ => pending().await,
                }
            };
            let receiving = tokio::select! {
                biased;
                receiving = self.inbound.ended() => receiving,
                lost = unknown, if self.refusal_lag.is_some() => lost,
            };
            // Last, because this wait costs a task with a timer.
            let sending = self.outbound.end().await;
            Ends { sending, receiving }
        })
    }

    fn sending_ended(self: Arc<Self>) -> Waiting<()> {
        Box::pin(async move { self.outbound.ended().await })
    }

    fn receiving_ended(self: Arc<Self>) -> Waiting<()> {
        Box::pin(async move { _ = self.inbound.end().wait().await })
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
