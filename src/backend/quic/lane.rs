//! Lanes over QUIC: a unidirectional stream each.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use quinn::Connection;
use tokio::time::timeout;

use super::close::Closing;
use super::flow::{Receiver, Sender};
use super::path::Path;
use crate::backend::{BidiError, LaneReader, LaneWriter, SendHalf};
use crate::error::AssociationError;

/// How long a peer that stops a lane may take to close the connection as well.
const STOPPED_GRACE: Duration = Duration::from_secs(1);

/// How long a peer that resets a lane may take to close the connection as well. The peer may first say goodbye
/// over a path that loses packets, and that takes longer.
const RESET_GRACE: Duration = Duration::from_secs(5);

/// One read returns at most as many bytes as so many packets hold.
pub(crate) const READ_BATCH: usize = 32;

/// The connection of a lane.
pub(super) struct Parent {
    pub(super) connection: Connection,
    pub(super) closing: Closing,
}

impl Parent {
    /// A peer may stop or reset a lane only if it closes the connection too. Waits for its reason.
    async fn explain(&self, error: BidiError, grace: Duration, breach: &str) -> AssociationError {
        if let BidiError::Link(reason) = error {
            return reason;
        }
        // Boxed, to keep the future of every lane small.
        match Box::pin(timeout(grace, self.connection.closed())).await {
            Ok(error) => self.closing.error(&error),
            Err(_) => AssociationError::Protocol(breach.into()),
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
                return Err(self.parent.explain(error, STOPPED_GRACE, breach).await);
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
    fn read_buffered(&mut self, max: usize, chunks: &mut Vec<Bytes>) {
        // The next `read` reports an end or an error again.
        let cx = Context::from_waker(Waker::noop());
        let _ = self.stream.poll_chunks(&cx, max, |chunk| chunks.push(chunk));
    }

    async fn read(&mut self, chunks: &mut Vec<Bytes>) -> Result<bool, AssociationError> {
        let max = if self.begun { self.batch } else { self.batch / READ_BATCH };
        let read = poll_fn(|cx| self.stream.poll_chunks(cx, max, |chunk| chunks.push(chunk)));
        match read.await {
            Ok(more) => {
                self.begun = true;
                Ok(more)
            }
            Err(error) => Err(self
                .parent
                .explain(error, RESET_GRACE, "the peer reset one of its lanes")
                .await),
        }
    }
}
