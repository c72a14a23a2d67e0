//! Reads a large request, when [admission](crate::admission::request) lets it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use futures_util::FutureExt;
use tokio::sync::oneshot;

use crate::admission::incoming::Unanswered;
use crate::admission::request::{LargeRequest, Received};
use crate::backend::{BidiError, ReceiveHalf, StreamMonitor};
use crate::messaging::rpc::messages::{receive, receive_message};
use crate::node_state::buffers::Buffers;
use crate::wire::call::HEADER_BYTES;

/// A request over 64 KiB that is still to be read.
pub(super) struct Large<R> {
    pub(super) arriving: Counted<R>,
    len: usize,
    monitor: Arc<dyn StreamMonitor>,
    /// Has the caller told to continue, if it waits for that.
    proceed: Option<oneshot::Sender<()>>,
}

/// Counts the bytes that are read.
pub(super) struct Counted<R> {
    half: R,
    read: Arc<AtomicUsize>,
}

impl<R: ReceiveHalf> Large<R> {
    pub(super) fn new(
        half: R,
        len: usize,
        monitor: Arc<dyn StreamMonitor>,
        proceed: Option<oneshot::Sender<()>>,
    ) -> Self {
        Self { arriving: Counted { half, read: Arc::default() }, len, monitor, proceed }
    }

    pub(super) fn unread(&self) -> usize {
        self.len - self.arriving.read.load(Relaxed)
    }

    /// Call this first.
    pub(super) async fn header(&mut self) -> Option<Bytes> {
        Some(receive(&mut self.arriving, HEADER_BYTES).await.ok()?.freeze())
    }

    /// Reads what follows the `header`, once there is capacity.
    pub(super) async fn receive(
        &mut self,
        header: &[u8],
        request: LargeRequest<'_>,
        buffers: &Buffers,
    ) -> Result<Received, Unanswered> {
        let Self { arriving, len, monitor, proceed } = self;
        let (len, read) = (*len, Arc::clone(&arriving.read));
        let missing = || len.saturating_sub(read.load(Relaxed) + monitor.unread());
        let reading = pin!(receive_message(arriving, header, len, buffers).map(Result::ok));
        request.admit(len, missing, proceed.take(), reading).await
    }
}

impl<R: ReceiveHalf> ReceiveHalf for Counted<R> {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut dyn BufMut,
    ) -> Poll<Result<(), BidiError>> {
        let before = buf.remaining_mut();
        let read = self.half.poll_read(cx, buf);
        self.read.fetch_add(before - buf.remaining_mut(), Relaxed);
        read
    }

    fn stop(&mut self, code: u64) {
        self.half.stop(code);
    }
}
