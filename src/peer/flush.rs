//! Waits for acknowledgements, unless that would deadlock.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use tokio::task::coop;

use super::Peer;
use super::deadlock::Goal;
use crate::error::{Cycle, FlushError, SendError};
use crate::wire::frame::RemoteTellRef;

impl Peer {
    /// Waits until the peer has handled and acknowledged every tell accepted so far. Cancel-safe.
    ///
    /// If there is no association, this waits until `retention` gives the tells up. If the peer is connected
    /// and its handler blocks, it waits without limit. Put a timeout on it if that matters.
    ///
    /// # In a tell handler
    /// A tell is acknowledged when its handler returns, so handlers that flush to each other would deadlock. The nodes
    /// detect such a cycle in one trip around it, if the versions of all support that, and end a flush in it.
    ///
    /// The task that reads [`Tells`](crate::Tells), and a task whose handle was made or cloned in a handler that is
    /// still running, count as handlers once the cycle has made no progress for 5 s.
    ///
    /// # Errors
    /// [`FlushError::Lost`] if tells to this peer were reported lost during the call. [`FlushError::Cycle`] if
    /// handlers wait for each other.
    pub async fn flush(&self) -> Result<(), FlushError> {
        self.flush_lanes(None, self.0.positions(None)).await
    }

    /// Sends a tell. The future waits until its lane is flushed, and counts the lane's losses from before the tell.
    pub(crate) fn send_flushed(
        &self,
        tell: &RemoteTellRef<'_>,
    ) -> Result<impl Future<Output = Result<(), FlushError>> + use<>, SendError<()>> {
        let (peer, only) = (self.clone(), Some(self.0.lane_number(tell.target_path)));
        let (_, lost) = self.0.positions(only);
        self.send(tell)?;
        let (until, _) = self.0.positions(only);
        Ok(async move { peer.flush_lanes(only, (until, lost)).await })
    }

    async fn flush_lanes(
        &self,
        only: Option<u8>,
        (until, lost_before): (Vec<u64>, u64),
    ) -> Result<(), FlushError> {
        let core = &*self.0;
        coop::consume_budget().await;
        let acknowledged = pin!(async {
            for (lane, &until) in core.lanes.iter().zip(&until) {
                loop {
                    let progress = lane.progress.notified();
                    tokio::pin!(progress);
                    progress.as_mut().enable();
                    if lane.positions().0 >= until {
                        break;
                    }
                    progress.await;
                }
            }
        });
        let waited = self.unless_cycle(acknowledged, || Goal::Flush(until.clone())).await;
        waited.map_err(|cycle| FlushError::Cycle { cycle })?;
        match core.positions(only).1 - lost_before {
            0 => Ok(()),
            frames => Err(FlushError::Lost { frames }),
        }
    }

    /// Awaits `wait`, unless it is part of a deadlock. Allocates nothing if `wait` is ready at once.
    pub(super) fn unless_cycle<F: Future>(
        &self,
        mut wait: Pin<&mut F>,
        goal: impl Fn() -> Goal,
    ) -> impl Future<Output = Result<F::Output, Cycle>> {
        let mut cycle = None;
        poll_fn(move |context| {
            if let Poll::Ready(output) = wait.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            let detect = || Box::pin(self.0.detector.cycle(&self.0, &self.1, goal()));
            cycle.get_or_insert_with(detect).as_mut().poll(context).map(Err)
        })
    }
}
