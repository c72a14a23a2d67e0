//! Lanes over QUIC: a unidirectional stream each.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, ConnectionError};

use super::close::Closing;
use super::flow::{Receiver, Sender};
use super::path::Path;
use super::timestamps::PROBE;
use crate::backend::{BidiError, LaneReader, LaneWriter, SendHalf};
use crate::error::AssociationError;
use crate::node_state::memory::SMALL_MESSAGE;
use crate::util::standby::time::timeout;

/// How long a peer that stops or resets a lane may take to close the connection as well. The peer may first say goodbye
/// over a path that loses packets.
const CLOSE_GRACE: Duration = Duration::from_secs(5);

/// How often to ask afterwards whether the peer still has the connection.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// One read returns at most as many bytes as so many packets hold.
pub(crate) const READ_BATCH: usize = 32;

/// The connection of a lane.
pub(super) struct Parent {
    pub(super) connection: Connection,
    pub(super) closing: Closing,
}

impl Parent {
    /// A peer may stop or reset a lane only if it closes the connection too. Waits for its reason.
    async fn explain(&self, error: BidiError, breach: &str) -> AssociationError {
        if let BidiError::Link(reason) = error {
            return reason;
        }
        // Boxed, to keep the future of every lane small.
        match Box::pin(self.closed()).await {
            Some(error) => self.closing.error(&error),
            None => AssociationError::Protocol(breach.into()),
        }
    }

    /// `None` if the peer goes on acknowledging packets. Its silence proves nothing, because QUIC does not retransmit a close.
    async fn closed(&self) -> Option<ConnectionError> {
        let (mut wait, mut acks_after_grace) = (CLOSE_GRACE, None);
        loop {
            if let Ok(error) = timeout(wait, self.connection.closed()).await {
                return Some(error);
            }
            let acks = self.connection.stats().frame_rx.acks;
            if *acks_after_grace.get_or_insert(acks) != acks {
                return None;
            }
            // If the peer takes no datagrams, a keep-alive does the same.
            let _ = self.connection.send_datagram(PROBE);
            wait = PROBE_INTERVAL;
        }
    }
}

pub(crate) struct QuicWriter {
    pub(super) parent: Parent,
    pub(super) stream: Sender,
    /// `Some` for the gossip lane, whose packets the congestion controller favours.
    pub(super) gossip_path: Option<Arc<Path>>,
}

impl LaneWriter for QuicWriter {
    async fn write(&mut self, mut chunk: Bytes) -> Result<(), AssociationError> {
        if let Some(path) = &self.gossip_path {
            path.on_gossip(chunk.len());
        }
        while !chunk.is_empty() {
            if let Err(error) = poll_fn(|cx| self.stream.poll_write(cx, &mut chunk)).await {
                let breach = "the peer stopped one of our lanes";
                return Err(self.parent.explain(error, breach).await);
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), AssociationError> {
        self.stream.finish();
        match poll_fn(|cx| self.stream.poll_done(cx)).await {
            Ok(()) | Err(BidiError::Reset(_)) => Ok(()),
            Err(BidiError::Link(reason)) => Err(reason),
        }
    }
}

pub(crate) struct QuicReader {
    pub(super) parent: Parent,
    pub(super) stream: Receiver,
    /// The most bytes that one read returns.
    pub(super) batch: usize,
    /// The first read is short, because the lane may have to wait after its header, and its bytes count until they are read.
    pub(super) begun: bool,
}

impl LaneReader for QuicReader {
    async fn read(&mut self, chunks: &mut Vec<Bytes>) -> Result<bool, AssociationError> {
        let read = poll_fn(|cx| {
            let is_long = self.begun && self.stream.may_read(self.batch);
            let max = if is_long { self.batch } else { SMALL_MESSAGE };
            self.stream.poll_chunks(cx, max, |chunk| chunks.push(chunk))
        });
        match read.await {
            Ok(more) => {
                self.begun = true;
                Ok(more)
            }
            Err(error) => Err(self.parent.explain(error, "the peer reset one of its lanes").await),
        }
    }
}
