//! Where the frames of one subscription go.

use std::future::pending;
use std::sync::Weak;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};

use crate::messaging::rpc::typed_stream::writer::{FrameWriter, Vacancy};
use crate::wire::items::{Frame, Kind, READ_BUFFER};

/// So many bytes fit one system call. A few more would need a second one.
const MAX_BATCH: usize = 60_000;

#[derive(Clone)]
pub(crate) enum Sink {
    Own(FrameWriter),
    Legacy(Multiplexed),
}

/// A subscription's part of the byte stream that all subscriptions of an [older peer](crate::messaging::rpc::feed::legacy) share.
#[derive(Clone)]
pub(crate) struct Multiplexed {
    pub(crate) id: u64,
    pub(crate) frames: mpsc::Sender<Bytes>,
    /// Overtakes `frames`, so that a new subscriber does not wait for the items of others.
    pub(crate) accepted: mpsc::Sender<u64>,
    /// The byte stream holds one reference, and each of its subscriptions of a finite feed another.
    pub(crate) finite: Weak<()>,
    /// All credit so far.
    pub(crate) granted: watch::Receiver<u64>,
}

/// The right to send one batch without waiting.
pub(super) enum Slot<'a> {
    Own(Vacancy<'a>),
    /// Behind frames that flow control holds back.
    Joining(&'a FrameWriter),
    Legacy(mpsc::Permit<'a, Bytes>),
}

impl Sink {
    pub(super) fn legacy(&self) -> Option<&Multiplexed> {
        match self {
            Self::Own(_) => None,
            Self::Legacy(shared) => Some(shared),
        }
    }

    pub(super) async fn accept(&self) {
        // If this fails, so does the first batch.
        match self {
            Self::Own(writer) => drop(writer.send(Frame::encode(Kind::Accepted, &[])).await),
            Self::Legacy(shared) => drop(shared.accepted.send(shared.id).await),
        }
    }

    /// Waits until flow control permits another item, after items that have cost `used`. Its batch is likely to have `len` bytes.
    pub(super) async fn ready(&mut self, used: u64, len: usize) {
        match self {
            Self::Own(writer) if writer.may_join(len) => {}
            Self::Own(writer) => drop(writer.vacancy().await),
            Self::Legacy(shared) => {
                if shared.granted.wait_for(|granted| *granted > used).await.is_err() {
                    // The subscription is cancelled, and its task is being aborted.
                    pending().await
                }
            }
        }
    }

    /// How long the next batch may be, if the last one had `len` bytes. 0 if flow control permits none.
    pub(super) fn batch_limit(&self, len: usize) -> usize {
        match self {
            // A shutdown can deliver only one full batch to a stalled subscriber, and frames are waiting before a joining one.
            Self::Own(writer) if writer.may_join(len) => writer.batch_limit(READ_BUFFER),
            Self::Own(writer) if writer.is_blocked() => 0,
            Self::Own(writer) => writer.batch_limit(MAX_BATCH),
            Self::Legacy(_) => MAX_BATCH,
        }
    }

    /// Does not wait for flow control. `None` if the stream has ended.
    pub(super) async fn slot(&self) -> Option<Slot<'_>> {
        match self {
            Self::Own(writer) if writer.is_blocked() => Some(Slot::Joining(writer)),
            Self::Own(writer) => writer.vacancy().await.ok().map(Slot::Own),
            Self::Legacy(shared) => shared.frames.reserve().await.ok().map(Slot::Legacy),
        }
    }
}

impl Slot<'_> {
    pub(super) fn send(self, frames: Bytes) {
        match self {
            // The writer keeps an error for the next slot.
            Self::Own(vacancy) => drop(vacancy.send(frames)),
            Self::Joining(writer) => drop(writer.join(frames)),
            Self::Legacy(permit) => permit.send(frames),
        }
    }
}
