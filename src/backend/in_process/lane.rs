//! Lanes within a process: channels of chunks.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::InProcessLink;
use crate::backend::{BackendLink, LaneReader, LaneWriter};
use crate::error::AssociationError;

/// How many chunks one read returns at most.
const READ_BATCH: usize = 64;

/// A chunk, and the part of the lane's window that it takes until it is read.
pub(super) type Piece = (Bytes, OwnedSemaphorePermit);

/// Both ends of a new lane. The peer makes a reader of the second.
pub(super) fn open(link: &InProcessLink) -> (InProcessWriter, mpsc::Receiver<Piece>) {
    // The window limits the bytes, so a limit for the number of chunks has no effect.
    let (chunks, reader) = mpsc::channel(Semaphore::MAX_PERMITS.min(1 << 20));
    let window = Arc::new(Semaphore::new(link.0.window));
    (InProcessWriter { link: link.clone(), window, chunks: Some(chunks) }, reader)
}

pub(crate) struct InProcessWriter {
    link: InProcessLink,
    window: Arc<Semaphore>,
    chunks: Option<mpsc::Sender<Piece>>,
}

impl LaneWriter for InProcessWriter {
    async fn write(&mut self, chunk: Bytes) -> Result<(), AssociationError> {
        let Some(chunks) = &self.chunks else { return Err(self.link.closed().await) };
        // A chunk that is larger than the window takes the whole window.
        let bytes = chunk.len().min(self.link.0.window);
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        let written = async {
            let room = Arc::clone(&self.window).acquire_many_owned(permits).await.ok()?;
            chunks.send((chunk, room)).await.ok()
        };
        self.link.unless_ended(written).await
    }

    async fn finish(&mut self) -> Result<(), AssociationError> {
        self.chunks = None;
        let all = u32::try_from(self.link.0.window).unwrap_or(u32::MAX);
        self.link.unless_ended(async { self.window.acquire_many(all).await.ok().map(drop) }).await
    }
}

pub(crate) struct InProcessReader {
    pub(super) link: InProcessLink,
    pub(super) chunks: mpsc::Receiver<Piece>,
}

impl LaneReader for InProcessReader {
    /// The chunks share their memory with the sender's queue.
    async fn read(&mut self, chunks: &mut Vec<Bytes>) -> Result<bool, AssociationError> {
        let first = self.link.unless_ended(async { Some(self.chunks.recv().await) }).await?;
        let Some((chunk, _)) = first else { return Ok(false) };
        chunks.push(chunk);
        while chunks.len() < READ_BATCH {
            let Ok((chunk, _)) = self.chunks.try_recv() else { break };
            chunks.push(chunk);
        }
        Ok(true)
    }
}
