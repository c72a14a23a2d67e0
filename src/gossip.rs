//! Reads the gossip lane, for the node's inbox and its topics.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use tokio::sync::mpsc;
use tokio::task::{coop, yield_now};

use crate::connection::session::Shared;
use crate::error::AssociationError;
use crate::lane::Lane;
use crate::link::Link;
use crate::node::memory::Class;
use crate::peer::inbound::stream::Intake;
use crate::peer::inbound::{Fault, LargeFrames};
use crate::sync::Mutex;
use crate::wire::frame::{FrameError, next_frame, topic_message};

/// What a frame in the backlog takes beyond its bytes.
const OVERHEAD: usize = 48;

/// The latest frames that wait for the inbox.
#[derive(Default)]
struct Backlog {
    frames: VecDeque<Vec<u8>>,
    held: usize,
}

impl Backlog {
    /// A frame larger than the whole budget waits alone.
    fn has_capacity(&self, frame: &[u8], budget: usize) -> bool {
        self.frames.is_empty() || self.held + frame.len() + OVERHEAD <= budget
    }

    /// Returns how many older frames it has displaced.
    fn push(&mut self, frame: &[u8], budget: usize) -> u64 {
        let mut displaced = 0;
        while !self.has_capacity(frame, budget) {
            self.pop();
            displaced += 1;
        }
        self.held += frame.len() + OVERHEAD;
        self.frames.push_back(frame.to_vec());
        displaced
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        let frame = self.frames.pop_front()?;
        self.held -= frame.len() + OVERHEAD;
        Some(frame)
    }
}

/// Without topics, a missing or full inbox causes backpressure. With them, its frames wait in a backlog of `gossip_budget`
/// bytes, in which newer ones displace the oldest, so that the topics go on.
pub(crate) async fn read<L: Link>(
    shared: &Shared<L>,
    mut intake: Intake<L::Reader>,
) -> Result<(), AssociationError> {
    let (handlers, inbound) = (&shared.handlers, &shared.peer.inbound);
    tokio::select! {
        biased;
        _ = handlers.has_gossip.wait() => {}
        _ = handlers.has_topics.wait() => {}
    }
    if let Some(memory) = &shared.peer.memory {
        // A peer has one gossip lane, so it needs no budget of its own.
        intake.ask(LargeFrames::new(usize::MAX, 0).within(Some(memory), Class::Gossip));
    }
    let (backlog, budget) = (Mutex::<Backlog>::default(), shared.peer.node.config.gossip_budget);
    let backlog = || backlog.lock();
    // Closes with the lane.
    let (pushed, mut waiting) = mpsc::channel(1);
    let reading = async {
        let (pushed, from) = (pushed, shared.sender().for_handler());
        while let Some(run) = intake.run().await? {
            for piece in &run.pieces {
                let mut rest = &piece[..];
                while let Some(frame) = next_frame(&mut rest) {
                    if let Some(message) = shared.topics.then(|| topic_message(frame)).flatten() {
                        report(
                            shared,
                            handlers.take_topic(&from, &message).map_err(FrameError::Decode),
                        );
                    } else if !deliver_unless_topics(shared, frame).await {
                        if !backlog().has_capacity(frame, budget) {
                            // The inbox may have capacity.
                            yield_now().await;
                        }
                        let displaced = backlog().push(frame, budget);
                        inbound.gossip_displaced.fetch_add(displaced, Ordering::Relaxed);
                        let _ = pushed.try_send(());
                    }
                }
            }
            inbound.gossip_received.fetch_add(run.frames, Ordering::Relaxed);
            // Gossip that cannot be decoded waits for nothing, so let other tasks run now and then.
            coop::consume_budget().await;
        }
        Ok(())
    };
    let delivering = async {
        let pop = || backlog().pop();
        while waiting.recv().await.is_some() {
            while let Some(frame) = pop() {
                deliver(shared, &frame).await;
            }
        }
        Ok(())
    };
    tokio::try_join!(biased; reading, delivering).map(drop)
}

/// Returns `false`, and has not delivered `frame`, as soon as the node serves a topic.
async fn deliver_unless_topics<L: Link>(shared: &Shared<L>, frame: &[u8]) -> bool {
    let has_topics = &shared.handlers.has_topics;
    !has_topics.initialized()
        && tokio::select! {
            biased;
            () = deliver(shared, frame) => true,
            _ = has_topics.wait() => false,
        }
}

async fn deliver<L: Link>(shared: &Shared<L>, frame: &[u8]) {
    shared.handlers.has_gossip.wait().await;
    match shared.handlers.gossip.get() {
        Some(inbox) => report(shared, inbox.receive(shared.peer.public_address(), frame).await),
        None if shared.peer.inbound.is_over() => {}
        None => report(shared, Err(FrameError::Decode("the gossip inbox was removed".into()))),
    }
}

fn report<L: Link>(shared: &Shared<L>, received: Result<(), FrameError>) {
    if let Err(error) = received {
        shared.peer.inbound.gossip_refused.fetch_add(1, Ordering::Relaxed);
        shared.peer.report(Fault::Frame { lane: Lane::Gossip, error });
    }
}
