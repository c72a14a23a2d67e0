//! Makes one connection wait while its socket is full.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use quinn::UdpPoller;

pub(super) struct Poller<B, W> {
    /// Begins a wait. `None` if the socket is known to be writable.
    begin: B,
    waiting: Option<Pin<Box<W>>>,
}

impl<B, W> Poller<B, W>
where
    B: Fn() -> Option<W> + Send + Sync + Unpin + 'static,
    W: Future<Output = io::Result<()>> + Send + Sync + 'static,
{
    pub(super) fn boxed(begin: B) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Self { begin, waiting: None })
    }
}

impl<B, W> UdpPoller for Poller<B, W>
where
    B: Fn() -> Option<W> + Send + Sync + Unpin + 'static,
    W: Future<Output = io::Result<()>> + Send + Sync + 'static,
{
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { begin, waiting } = self.get_mut();
        let mut result = Ok(());
        if let Some(wait) = begin() {
            result = ready!(waiting.get_or_insert_with(|| Box::pin(wait)).as_mut().poll(cx));
        }
        *waiting = None;
        Poll::Ready(result)
    }
}

impl<B, W> fmt::Debug for Poller<B, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").finish_non_exhaustive()
    }
}
