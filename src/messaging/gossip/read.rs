//! Reads the gossip lane, for the node's inbox and its topics.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use tokio::sync::mpsc;
use tokio::task::{coop, unconstrained, yield_now};

use super::{GossipHandlers, TopicHandler};
use crate::backend::BackendLink;
use crate::error::{AssociationError, CallError};
use crate::peer::inbound::Fault;
use crate::peer::inbound::stream::Intake;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::peer::{Peer, PeerCore};
use crate::util::sync::Mutex;
use crate::util::text::escape_truncated;
use crate::wire::context::Values;
use crate::wire::frame::{FrameError, RemoteTellRef, gossip_checksum, next_frame, topic_message};
use crate::wire::lane::Lane;
use crate::wire::typed::{MEMBERSHIP_TOPIC, split_context};

/// What a frame in the backlog takes beyond its bytes.
const OVERHEAD: usize = 48;

/// The latest frames that wait for the inbox.
#[derive(Default)]
struct Backlog {
    /// Each with its checksum.
    frames: VecDeque<(Vec<u8>, u64)>,
    held: usize,
}

impl Backlog {
    /// A frame larger than the whole budget waits alone.
    fn has_capacity(&self, frame: &[u8], budget: usize) -> bool {
        self.frames.is_empty() || self.held + frame.len() + OVERHEAD <= budget
    }

    /// Returns how many older frames it has displaced.
    fn push(&mut self, frame: &[u8], checksum: u64, budget: usize) -> u64 {
        let mut displaced = 0;
        while !self.has_capacity(frame, budget) {
            self.pop();
            displaced += 1;
        }
        self.held += frame.len() + OVERHEAD;
        self.frames.push_back((frame.to_vec(), checksum));
        displaced
    }

    fn pop(&mut self) -> Option<(Vec<u8>, u64)> {
        let (frame, checksum) = self.frames.pop_front()?;
        self.held -= frame.len() + OVERHEAD;
        Some((frame, checksum))
    }
}

/// Without topics, a missing or full inbox causes backpressure. With them, its frames wait in a backlog of `gossip_budget`
/// bytes, in which newer ones displace the oldest, so that the topics go on.
pub(crate) async fn read<L: BackendLink>(
    negotiated: &NegotiatedLink<L>,
    pipeline: &Pipeline,
    handlers: &GossipHandlers,
    mut intake: Intake<L::Reader>,
) -> Result<(), AssociationError> {
    let (peer, inbound) = (&*negotiated.peer, &negotiated.peer.inbound);
    tokio::select! {
        biased;
        _ = handlers.has_inbox.wait() => {}
        _ = handlers.has_topics.wait() => {}
    }
    intake.charge_as_gossip(&peer.memory);
    let (backlog, budget) = (Mutex::<Backlog>::default(), peer.node.config.gossip_budget);
    let backlog = || backlog.lock();
    // Closes with the lane.
    let (pushed, mut waiting) = mpsc::channel(1);
    let reading = async {
        let (pushed, from) = (pushed, negotiated.sender().for_handler());
        let mut announced = 0;
        while let Some(run) = intake.run().await? {
            let mut messages = run.frames;
            for piece in &run.pieces {
                let mut rest = &piece[..];
                while let Some(frame) = next_frame(&mut rest) {
                    let checksum = std::mem::take(&mut announced);
                    if let Some(next) = gossip_checksum(frame) {
                        announced = next;
                        messages -= 1;
                        continue;
                    }
                    if let Some(message) = topic_message(frame) {
                        report(peer, take_topic(pipeline, handlers, &from, &message));
                        continue;
                    }
                    if let Some(membership) = handlers.membership()
                        && membership.takes_raw_gossip(&from, frame)
                    {
                        continue;
                    }
                    if !deliver_unless_topics(peer, handlers, frame, checksum).await {
                        if !backlog().has_capacity(frame, budget) {
                            // The inbox may have capacity.
                            yield_now().await;
                        }
                        let displaced = backlog().push(frame, checksum, budget);
                        inbound.gossip_displaced.fetch_add(displaced, Ordering::Relaxed);
                        let _ = pushed.try_send(());
                    }
                }
            }
            inbound.gossip_received.fetch_add(messages, Ordering::Relaxed);
            // Gossip that cannot be decoded waits for nothing, so let other tasks run now and then.
            coop::consume_budget().await;
        }
        Ok(())
    };
    let delivering = async {
        let pop = || backlog().pop();
        while waiting.recv().await.is_some() {
            while let Some((frame, checksum)) = pop() {
                deliver(peer, handlers, &frame, checksum).await;
            }
        }
        Ok(())
    };
    tokio::try_join!(biased; reading, delivering).map(drop)
}

/// Takes a topic's message through the steps of a request, and drops it if the interceptor waits.
fn take_topic(
    pipeline: &Pipeline,
    handlers: &GossipHandlers,
    from: &Peer,
    message: &RemoteTellRef<'_>,
) -> Result<(), FrameError> {
    let (name, (values, payload)) = (message.target_path, split_context(message.payload));
    let values =
        Values::decode(values).ok_or_else(|| FrameError::Decode("malformed context".into()))?;
    let (from, lookup) = (from.clone().with_request(values, None), || handlers.topics.get(name));
    if name == MEMBERSHIP_TOPIC {
        // A node that has yet to join, or is no member any more, gets heartbeats too. That is nobody's fault.
        let Some(membership) = handlers.membership() else { return Ok(()) };
        let received = membership.on_message(&from, payload);
        return received.map_err(|error| FrameError::Decode(format!("topic `{name}`: {error}")));
    }
    let run = |entry: Arc<Entry<TopicHandler>>, from| {
        std::future::ready((entry.handler)(&from, payload).map_err(CallError::QuestionRefused))
    };
    let served =
        unconstrained(pipeline.serve((RequestKind::Gossip, name), from, lookup, run, |()| Ok(())));
    let error = match pin!(served).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(())) => return Ok(()),
        Poll::Ready(Err(CallError::NoHandler)) => "it has no handler".into(),
        Poll::Ready(Err(CallError::Refused(text))) => format!("it was refused: {text}"),
        Poll::Ready(Err(error)) => error.refusal().1.into(),
        Poll::Pending => "an interceptor cannot await on gossip".into(),
    };
    Err(FrameError::Decode(format!("topic `{}`: {error}", escape_truncated(name, 200))))
}

/// Returns `false`, and has not delivered `frame`, as soon as the node serves a topic.
async fn deliver_unless_topics(
    peer: &PeerCore,
    handlers: &GossipHandlers,
    frame: &[u8],
    checksum: u64,
) -> bool {
    let has_topics = &handlers.has_topics;
    !has_topics.initialized()
        && tokio::select! {
            biased;
            () = deliver(peer, handlers, frame, checksum) => true,
            _ = has_topics.wait() => false,
        }
}

async fn deliver(peer: &PeerCore, handlers: &GossipHandlers, frame: &[u8], checksum: u64) {
    handlers.has_inbox.wait().await;
    match handlers.inbox.get() {
        Some(inbox) => report(peer, inbox.receive(peer.public_address(), frame, checksum).await),
        None if peer.inbound.is_over() => {}
        None => report(peer, Err(FrameError::Decode("the gossip inbox was removed".into()))),
    }
}

fn report(peer: &PeerCore, received: Result<(), FrameError>) {
    if let Err(error) = received {
        peer.inbound.gossip_refused.fetch_add(1, Ordering::Relaxed);
        peer.report(Fault::Frame { lane: Lane::Gossip, error });
    }
}
