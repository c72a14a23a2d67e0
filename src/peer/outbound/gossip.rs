//! The queue of gossip to one peer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{CHUNK, Next, Refused, Wake};
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::{Charge, Holder};
use crate::telemetry::stats::GossipStats;
use crate::util::sync::Mutex;
use crate::wire::frame::{self, RemoteTellRef};

/// A queue may hold so many bytes even when the node is out of memory.
const LEAST_BUDGET: usize = 32 * 1024;

/// A bounded queue for each topic. If one is full, its oldest gossip is dropped. Sent gossip is not kept.
#[derive(Debug)]
pub(crate) struct GossipQueue {
    queue: Mutex<Queue>,
    pub(crate) ready: Notify,
    budget: usize,
    memory: Arc<Holder>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Those with frames, in the order of their turns.
    topics: VecDeque<Topic>,
    writer: Option<u64>,
    epoch: u64,
    closed: bool,
    stats: GossipStats,
}

#[derive(Debug)]
struct Topic {
    /// `None` for `send_gossip`.
    name: Option<&'static str>,
    /// Each frame with the time when it was accepted, the oldest first.
    frames: VecDeque<(Instant, Bytes)>,
    held: Charge,
}

impl GossipQueue {
    pub(crate) fn new(budget: usize, memory: &Arc<Holder>) -> Self {
        Self { queue: Mutex::default(), ready: Notify::new(), budget, memory: Arc::clone(memory) }
    }

    /// Queues gossip. If there is no capacity, drops the oldest. A frame larger than the whole budget is accepted,
    /// and waits alone.
    pub(crate) fn push<G: Serialize + ?Sized>(&self, gossip: &G) -> Result<Wake, Refused> {
        // Encoding runs the user's code, so it happens before the lock is taken.
        self.push_frame(None, frame::gossip_frames(gossip).map_err(Refused::Frame)?)
    }

    pub(crate) fn push_topic(
        &self,
        name: &'static str,
        message: &RemoteTellRef<'_>,
    ) -> Result<Wake, Refused> {
        let len = frame::check_len(message.encoded_len()).map_err(Refused::Frame)?;
        let mut buf = BytesMut::with_capacity(frame::PREFIX + len as usize);
        frame::encode_tell(message, len, &mut buf);
        self.push_frame(Some(name), buf.freeze())
    }

    fn push_frame(&self, name: Option<&'static str>, bytes: Bytes) -> Result<Wake, Refused> {
        let mut queue = self.queue.lock();
        let q = &mut *queue;
        if q.closed {
            return Err(Refused::Closed);
        }
        let at = q.topics.iter().position(|topic| topic.name == name).unwrap_or_else(|| {
            q.topics.push_back(Topic {
                name,
                frames: VecDeque::new(),
                held: self.memory.charge(0),
            });
            q.topics.len() - 1
        });
        let topic = &mut q.topics[at];
        let len = bytes.len() as u64;
        let budget =
            if self.memory.has_room(len) { self.budget } else { self.budget.min(LEAST_BUDGET) };
        let lacks_memory = budget < self.budget && topic.held.bytes() + len > budget as u64;
        while topic.held.bytes() + len > budget as u64 && topic.pop().is_some() {
            q.stats.dropped += 1;
        }
        topic.held.set(topic.held.bytes() + len);
        topic.frames.push_back((Instant::now(), bytes));
        q.stats.accepted += 1;
        let wake = if q.writer.is_some() { Wake::Writer } else { Wake::Driver };
        drop(queue);
        if lacks_memory {
            log_decision!(
                topic = name,
                state = self.memory.describe(len),
                "keeping only the newest gossip for lack of memory"
            );
        }
        if wake == Wake::Writer {
            self.ready.notify_one();
        }
        Ok(wake)
    }

    /// Attaches a writer. Returns its epoch, which [`take`](Self::take) needs.
    pub(crate) fn attach(&self) -> u64 {
        let mut q = self.queue.lock();
        q.epoch += 1;
        q.writer = Some(q.epoch);
        q.epoch
    }

    pub(crate) fn detach(&self) {
        self.queue.lock().writer = None;
    }

    /// Takes all gossip that waits, up to one chunk. Topics take turns.
    pub(crate) fn take(&self, epoch: u64) -> Next {
        let mut q = self.queue.lock();
        if q.writer != Some(epoch) {
            return Next::Detached;
        }
        let Some(first) = q.pop(usize::MAX) else {
            return if q.closed { Next::Closed } else { Next::Nothing };
        };
        if q.topics.is_empty() {
            return Next::Chunk { bytes: first, crowded: false };
        }
        let mut chunk = BytesMut::from(&first[..]);
        while let Some(frame) = q.pop(CHUNK.saturating_sub(chunk.len())) {
            chunk.extend_from_slice(&frame);
        }
        Next::Chunk { bytes: chunk.freeze(), crowded: false }
    }

    pub(crate) fn needs_writer(&self) -> bool {
        let q = self.queue.lock();
        q.writer.is_none() && !q.topics.is_empty()
    }

    /// Drops gossip that has waited for `age`, unless there is a writer to send it.
    pub(crate) fn expire(&self, now: Instant, age: Duration) {
        let mut q = self.queue.lock();
        if q.writer.is_none() {
            q.drop_while(|_, accepted| now.duration_since(accepted) >= age);
        }
    }

    /// Drops the gossip that belongs to no topic.
    pub(crate) fn drop_raw(&self) {
        self.queue.lock().drop_while(|name, _| name.is_none());
    }

    /// Accepts no more gossip. What waits is still sent.
    pub(crate) fn close(&self) {
        self.queue.lock().closed = true;
        self.ready.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.lock().closed
    }

    /// Accepts no more gossip, and drops what waits.
    pub(crate) fn abandon(&self) {
        let mut q = self.queue.lock();
        q.closed = true;
        q.drop_while(|_, _| true);
    }

    pub(crate) fn stats(&self) -> GossipStats {
        let q = self.queue.lock();
        let queued = q.topics.iter().map(|topic| topic.frames.len() as u64).sum();
        let queued_bytes = q.topics.iter().map(|topic| topic.held.bytes()).sum();
        GossipStats { queued, queued_bytes, ..q.stats }
    }
}

impl Queue {
    /// Takes the frame whose turn it is to be sent, unless it is longer than `limit`.
    fn pop(&mut self, limit: usize) -> Option<Bytes> {
        let fits = |topic: &&mut Topic| {
            topic.frames.front().is_some_and(|(_, frame)| frame.len() <= limit)
        };
        let frame = self.topics.front_mut().filter(fits)?.pop();
        let topic = self.topics.pop_front().filter(|topic| !topic.frames.is_empty());
        self.topics.extend(topic);
        self.stats.sent += 1;
        frame
    }

    /// Drops each topic's oldest frames, by its name and the time when they were accepted.
    fn drop_while(&mut self, drops: impl Fn(Option<&str>, Instant) -> bool) {
        self.topics.retain_mut(|topic| {
            while topic.frames.front().is_some_and(|(accepted, _)| drops(topic.name, *accepted)) {
                topic.pop();
                self.stats.dropped += 1;
            }
            !topic.frames.is_empty()
        });
    }
}

impl Topic {
    fn pop(&mut self) -> Option<Bytes> {
        let (_, frame) = self.frames.pop_front()?;
        self.held.set(self.held.bytes() - frame.len() as u64);
        Some(frame)
    }
}
