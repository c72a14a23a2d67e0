//! Reads the gossip lane, for the node's inbox and its topics.

use std::sync::PoisonError;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc;
use tokio::task::{coop, yield_now};

use super::Shared;
use crate::error::AssociationError;
use crate::lane::Lane;
use crate::link::Link;
use crate::node::memory::Class;
use crate::peer::inbound::stream::Intake;
use crate::peer::inbound::{Fault, LargeFrames};
use crate::wire::frame::{FrameError, next_frame, topic_message};

/// What a frame in the backlog takes beyond its bytes.
const OVERHEAD: usize = 48;

/// Without topics, a missing or full inbox causes backpressure. With them, its frames wait in a backlog of `gossip_budget`
/// bytes, so that the topics go on.
pub(super) async fn read<L: Link>(
    shared: &Shared<L>,
    mut intake: Intake<L::Reader>,
) -> Result<(), AssociationError> {
    let (handlers, inbound) = (&shared.handlers, &shared.peer.inbound);
    tokio::select! {
        biased;
        _ = handlers.gossip.wait() => {}
        _ = handlers.has_topics.wait() => {}
    }
    if let Some(memory) = &shared.peer.memory {
        // A peer has one gossip lane, so it needs no budget of its own.
        intake.ask(LargeFrames::new(usize::MAX, 0).within(Some(memory), Class::Gossip));
    }
    let (backlog, mut waiting) = mpsc::unbounded_channel::<Vec<u8>>();
    let held = AtomicUsize::new(0);
    let is_full = || held.load(Ordering::Relaxed) >= shared.peer.node.config.gossip_budget;
    let reading = async {
        let (backlog, from) = (backlog, shared.sender().for_handler());
        while let Some(run) = intake.run().await? {
            for piece in &run.pieces {
                let mut rest = &piece[..];
                while let Some(frame) = next_frame(&mut rest) {
                    if let Some(message) = shared.topics.then(|| topic_message(frame)).flatten() {
                        report(
                            shared,
                            handlers.take_topic(&from, &message).map_err(FrameError::Decode),
                        );
                    } else if !handlers.has_topics.initialized() {
                        deliver(shared, frame).await;
                    } else {
                        if is_full() {
                            yield_now().await;
                        }
                        if is_full() {
                            report(
                                shared,
                                Err(FrameError::Decode(
                                    "the inbox of `on_gossip` is missing or full".into(),
                                )),
                            );
                            continue;
                        }
                        held.fetch_add(frame.len() + OVERHEAD, Ordering::Relaxed);
                        let _ = backlog.send(frame.to_vec());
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
        while let Some(frame) = waiting.recv().await {
            deliver(shared, &frame).await;
            held.fetch_sub(frame.len() + OVERHEAD, Ordering::Relaxed);
        }
        Ok(())
    };
    tokio::try_join!(biased; reading, delivering).map(drop)
}

async fn deliver<L: Link>(shared: &Shared<L>, frame: &[u8]) {
    let inbox = shared.handlers.gossip.wait().await;
    let inbox = inbox.lock().unwrap_or_else(PoisonError::into_inner).clone();
    // `None`: the node has ended.
    if let Some(inbox) = inbox {
        report(shared, inbox.receive(shared.peer.public_address(), frame).await);
    }
}

fn report<L: Link>(shared: &Shared<L>, received: Result<(), FrameError>) {
    if let Err(error) = received {
        shared.peer.inbound.gossip_refused.fetch_add(1, Ordering::Relaxed);
        shared.peer.report(Fault::Frame { lane: Lane::Gossip, error });
    }
}
