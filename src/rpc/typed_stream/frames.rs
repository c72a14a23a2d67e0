//! Reads and writes the frames of a typed stream. Both are cancel-safe.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::sync::oneshot;

use crate::error::{AssociationError, CallError, StreamError};
use crate::peer::dyn_link::BoxFuture;
use crate::rpc::frame::{Frame, READ_BUFFER, Run};
use crate::rpc::stream::{StreamReader, StreamWriter};
use crate::sync::Mutex;
use crate::wire::MAX_FRAME;

pub(crate) struct FrameReader {
    pub(crate) run: Run,
    /// The mutex only makes it `Sync`.
    reading: Mutex<Reading>,
    /// Dropped with the reader.
    pub(crate) open: Option<oneshot::Sender<()>>,
}

type Reading = BoxFuture<'static, (io::Result<Option<Run>>, BufReader<StreamReader>)>;

fn read(mut reader: BufReader<StreamReader>) -> Reading {
    Box::pin(async move { (Run::read(&mut reader, MAX_FRAME).await, reader) })
}

impl FrameReader {
    pub(crate) fn new(reader: StreamReader) -> Self {
        let reading = Mutex::new(read(BufReader::with_capacity(READ_BUFFER, reader)));
        Self { run: Run::default(), reading, open: None }
    }

    /// `None` if the peer has finished.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame>, CallError>> {
        if let Some(frame) = self.run.next() {
            return Poll::Ready(Ok(Some(frame)));
        }
        let reading = self.reading.get_mut();
        let (run, reader) = ready!(reading.as_mut().poll(cx));
        *reading = read(reader);
        self.run = run.map_err(call_error)?.unwrap_or_default();
        Poll::Ready(Ok(self.run.next()))
    }
}

/// A handler and the task that ends its stream share it. Dropping the last clone before the end resets the stream.
#[derive(Clone)]
pub(crate) struct FrameWriter(Arc<tokio::sync::Mutex<Writing>>);

struct Writing {
    /// `None` once it has ended.
    writer: Option<StreamWriter>,
    /// What a cancelled write has left of its frame.
    rest: Bytes,
}

impl FrameWriter {
    pub(crate) fn new(writer: StreamWriter) -> Self {
        Self(Arc::new(Writing { writer: Some(writer), rest: Bytes::new() }.into()))
    }

    pub(crate) fn closed() -> Self {
        Self(Arc::new(Writing { writer: None, rest: Bytes::new() }.into()))
    }

    pub(crate) async fn send(&self, frame: Bytes) -> Result<(), CallError> {
        self.0.lock().await.write(frame).await
    }

    /// Sends `last`, which may be empty, and waits until the peer's transport has everything.
    pub(crate) async fn finish(&self, last: Bytes) -> Result<(), CallError> {
        let mut writing = self.0.lock().await;
        writing.write(last).await?;
        writing.writer.take().ok_or(CallError::Cancelled)?.shutdown().await.map_err(call_error)
    }
}

impl Writing {
    async fn write(&mut self, frame: Bytes) -> Result<(), CallError> {
        let writer = self.writer.as_mut().ok_or(CallError::Cancelled)?;
        writer.write_all_buf(&mut self.rest).await.map_err(call_error)?;
        self.rest = frame;
        writer.write_all_buf(&mut self.rest).await.map_err(call_error)?;
        // An empty `Bytes` may still hold its memory.
        self.rest = Bytes::new();
        Ok(())
    }
}

fn call_error(error: io::Error) -> CallError {
    match error.downcast::<StreamError>() {
        Ok(error) => error.into(),
        Err(error) => CallError::ConnectionLost(AssociationError::Protocol(error.to_string())),
    }
}
