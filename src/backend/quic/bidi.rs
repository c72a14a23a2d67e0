//! Watches both directions of a byte stream over QUIC.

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
            let sending = self.outbound.end().await;
            let receiving = match sending {
                // Without a flow stream, the end behind unread bytes stays unknown.
                Err(BidiError::Link(_)) if self.refusal_lag.is_some() => {
                    self.inbound.end().get().unwrap_or(&sending).clone()
                }
                _ => self.inbound.ended().await,
            };
            Ends { sending, receiving }
        })
    }

    fn lift_window(&self) {
        self.outbound.lift_window();
    }

    fn unread(&self) -> usize {
        self.inbound.unread()
    }
}
