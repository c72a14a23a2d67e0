//! The task that opens, writes and reads the byte stream of one client.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::Arc;

use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::sync::{mpsc, watch};

use super::{Opened, Table};
use crate::error::{AssociationError, CallError, StreamError};
use crate::messaging::rpc::compat::{GRPC_STREAM, STREAM};
use crate::messaging::rpc::stream::Buffered;
use crate::node_state::OpenSubscription;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::limits::DEFAULT_TIMEOUT;
use crate::util::sync::Mutex;
use crate::util::tasks::after;
use crate::wire::MAX_FRAME;
use crate::wire::bidi::Tier;
use crate::wire::items::{Frame, Kind, Run, breach};

/// Ends all subscriptions, at the latest when it is dropped with the runtime.
pub(super) struct Ending(pub(super) Arc<Mutex<Table>>);

impl Ending {
    fn end(&self, error: CallError) {
        let mut table = self.0.lock();
        let _ = table.opened.set(Err(error.clone()));
        table.ended.get_or_insert(error);
        table.open.clear();
    }

    /// Ends the subscriptions that a shutdown does not wait for, and waits for the others.
    async fn drain(&self) {
        let finite = {
            let mut table = self.0.lock();
            let (finite, others): (_, BTreeMap<_, _>) = std::mem::take(&mut table.open)
                .into_iter()
                .partition(|(_, entry)| entry.finite.is_some());
            table.open = finite;
            others
                .into_values()
                .filter_map(|entry| entry.open)
                .for_each(OpenSubscription::interrupt);
            table.finite.clone()
        };
        loop {
            finite.closed().await;
            // A gRPC call may have subscribed just now.
            let mut table = self.0.lock();
            if finite.is_closed() {
                table
                    .ended
                    .get_or_insert(CallError::ConnectionLost(AssociationError::ShuttingDown));
                return;
            }
        }
    }

    fn deliver(&self, run: Run) -> io::Result<()> {
        let mut table = self.0.lock();
        // Frames of a cancelled subscription may still be in flight.
        let Some(entry) = table.open.get_mut(&run.id) else { return Ok(()) };
        for header in run.headers() {
            let in_excess = match header.kind {
                Kind::Item => entry.used >= entry.granted,
                // `Accepted`, an end, and a panic while the handler's stream is dropped.
                _ => {
                    entry.others += 1;
                    entry.others > 3
                }
            };
            if in_excess {
                return Err(breach("a subscription exceeded its flow control credit"));
            }
            entry.used += header.cost();
            if !matches!(header.kind, Kind::Accepted | Kind::Item) {
                (entry.open, entry.finite, entry.window) = (None, None, None);
            }
        }
        let _ = entry.runs.send(run);
        Ok(())
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.end(CallError::ConnectionLost(AssociationError::ShuttingDown));
    }
}

/// Runs the byte stream of a client. That of gRPC holds `continuing` until the stream is open.
pub(super) async fn run(
    peer: Peer,
    mut queue: mpsc::UnboundedReceiver<Frame>,
    ending: Ending,
    continuing: Option<watch::Receiver<()>>,
) {
    let is_grpc = continuing.is_some();
    let (name, tier) =
        if is_grpc { (GRPC_STREAM, Tier::Reserved) } else { (STREAM, Tier::OUTERMOST) };
    let mut shutting_down = std::pin::pin!(peer.0.node.shutting_down());
    let opened = tokio::select! {
        biased;
        opened = peer.open_with(name, CallContext::new(), tier, after(DEFAULT_TIMEOUT)) => opened,
        () = &mut shutting_down, if !is_grpc => Err(StreamError::ShuttingDown),
        reason = peer.0.disconnected(), if is_grpc => Err(StreamError::ConnectionLost(reason)),
    };
    let (services, (reader, writer)) = match opened {
        Ok(stream) => (stream.extensions.services, stream.into_split()),
        Err(error) => return ending.end(call_error(&error.into())),
    };
    drop(continuing);
    let association = peer.0.status().associations;
    let _ = ending.0.lock().opened.set(Ok(Opened { association, services }));
    let (mut reader, mut writer) = (Buffered::new(reader), BufWriter::new(writer));
    let (reading_ends, mut reading_ended) = mpsc::channel::<()>(1);
    let reading = async {
        let _ends = reading_ends;
        while let Some(run) = Run::read(&mut reader, MAX_FRAME).await? {
            ending.deliver(run)?;
        }
        ending.end(CallError::ConnectionLost(AssociationError::Goodbye));
        Ok(())
    };
    let drained = async {
        shutting_down.await;
        // The node's own server ends the byte stream, after its last items.
        if peer.0.node.parent.is_some() { pending().await } else { ending.drain().await }
    };
    let writing = async {
        let mut drained = std::pin::pin!(drained);
        loop {
            let frame = tokio::select! {
                biased;
                _ = reading_ended.recv() => None,
                // Before the end, because the server keeps a parked response until it has the release.
                frame = queue.recv() => frame,
                () = &mut drained => None,
            };
            let Some(frame) = frame else { break };
            frame.write(&mut writer).await?;
            if queue.is_empty() {
                writer.flush().await?;
            }
        }
        ending.end(CallError::ConnectionLost(AssociationError::ShuttingDown));
        writer.shutdown().await
    };
    if let Err(error) = tokio::try_join!(biased; reading, writing) {
        ending.end(call_error(&error));
    }
}

fn call_error(error: &io::Error) -> CallError {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        // A server drops the stream at its shutdown's deadline.
        Some(StreamError::Dropped) => CallError::ConnectionLost(AssociationError::Goodbye),
        None | Some(StreamError::Reset(_)) => {
            CallError::ConnectionLost(AssociationError::Protocol(error.to_string()))
        }
        Some(error) => error.clone().into(),
    }
}
