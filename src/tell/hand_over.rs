//! Passes received tells to a handler.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Buf;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::handler::PANICKED;
use super::received::Received;
use crate::peer::Peer;
use crate::peer::inbound::Taken;
use crate::peer::inbound::activity::Activity;
use crate::sink::RemoteMessageSink;
use crate::tasks::TURN;
use crate::wire::frame::{PREFIX, TellDecoder, next_frame};
use crate::wire::typed::{is_topic_frame, plain_message};

/// How many tells a sink gets before the node looks at the clock, because that takes a part of the time of a small tell.
pub(super) const FEW: usize = 16;

/// Tells that were received together and go to the handler one after another. When this is dropped, the lane
/// goes on.
pub(crate) struct HandOver {
    from: Peer,
    taken: Taken,
    /// Where the next frame begins in the first piece.
    at: usize,
    /// The length of the frame that the handler has now.
    len: usize,
    /// When the handler's turn began.
    begun: Instant,
    is_compact: bool,
}

impl HandOver {
    pub(crate) fn new(from: Peer, taken: Taken) -> Self {
        Self { from, taken, at: 0, len: 0, begun: Instant::now(), is_compact: false }
    }

    pub(super) fn activity(&self) -> Arc<Activity> {
        self.taken.activity()
    }

    /// Whether one of the tells is a topic's message.
    pub(super) fn has_topic(&self) -> bool {
        self.taken.run.pieces.iter().any(|piece| {
            let mut rest = &piece[..];
            std::iter::from_fn(|| next_frame(&mut rest)).any(is_topic_frame)
        })
    }

    /// Copies small tells, for a handler that may keep them for long. Otherwise they would keep the memory of
    /// all packets that came with them.
    pub(super) fn compact(&mut self) {
        if !std::mem::replace(&mut self.is_compact, true) {
            if let Some(piece) = self.taken.run.pieces.front_mut() {
                piece.advance(std::mem::take(&mut self.at));
            }
            self.taken.run.compact();
        }
    }

    /// The same by value.
    pub(super) fn for_long(mut self) -> Self {
        self.compact();
        self
    }

    /// The next tell. Call [`handled`](Self::handled) after it. `None` after the last tell, or when the node
    /// has ended. Lets other tasks run if the handler has had its turn.
    pub(super) async fn next(&mut self) -> Option<Received> {
        loop {
            self.pause().await;
            if let Some(tell) = self.try_next()? {
                return Some(tell);
            }
        }
    }

    /// Like [`next`](Self::next), but never waits. Returns `Some(None)` for a tell that cannot be decoded.
    pub(super) fn try_next(&mut self) -> Option<Option<Received>> {
        while !self.from.0.inbound.is_over() {
            let piece = self.taken.run.pieces.front()?;
            let mut rest = &piece[self.at..];
            let Some(frame) = next_frame(&mut rest) else {
                self.taken.run.pieces.pop_front();
                self.at = 0;
                continue;
            };
            self.at = piece.len() - rest.len();
            self.len = PREFIX + frame.len();
            return match TellDecoder::default().decode(frame) {
                Ok(tell) => {
                    let own = piece.slice_ref(frame);
                    Some(Some(Received::new(self.from.clone(), own, &tell)))
                }
                Err(error) => {
                    self.from.0.report(self.taken.refused(self.len, error));
                    Some(None)
                }
            };
        }
        None
    }

    /// The topic of the next tell, if that is a [plain message](plain_message).
    pub(super) fn peek_topic(&mut self) -> Option<&str> {
        self.drop_handled_piece();
        let piece = self.taken.run.pieces.front().filter(|_| !self.from.0.inbound.is_over())?;
        let (topic, _) = plain_message(next_frame(&mut &piece[self.at..])?)?;
        str::from_utf8(topic).ok()
    }

    /// The payload of the next tell, if that is a [plain message](plain_message) of `topic`. Otherwise the tell is left for
    /// [`next`](Self::next), whose result costs several times as much.
    pub(super) fn next_of_topic(&mut self, topic: &str) -> Option<&[u8]> {
        self.drop_handled_piece();
        let piece = self.taken.run.pieces.front().filter(|_| !self.from.0.inbound.is_over())?;
        let frame = next_frame(&mut &piece[self.at..])?;
        let (_, payload) = plain_message(frame).filter(|(path, _)| *path == topic.as_bytes())?;
        self.len = PREFIX + frame.len();
        self.at += self.len;
        Some(payload)
    }

    fn drop_handled_piece(&mut self) {
        if self.taken.run.pieces.front().is_some_and(|piece| piece.len() == self.at) {
            self.taken.run.pieces.pop_front();
            self.at = 0;
        }
    }

    #[inline(always)]
    pub(super) fn sender(&self) -> Peer {
        self.from.clone().for_handler()
    }

    /// Notes that the handler has finished with the last tell, and with which error, if any.
    pub(super) fn handled(&mut self, error: Option<String>) {
        match error {
            None => self.taken.handled(self.len),
            Some(error) => self.from.0.report(self.taken.failed(self.len, error)),
        }
        self.taken.publish();
    }

    /// Notes that the last tell has failed before a handler ran. Its sender gets it back.
    pub(super) fn unhandled(&mut self, error: String) {
        self.taken.return_next();
        self.handled(Some(error));
    }

    /// Passes the next few tells to a sink, which borrows them. Returns `false` after the last one, or when the node has
    /// ended.
    pub(super) fn pass_few(&mut self, sink: &dyn RemoteMessageSink) -> bool {
        let Self { from, taken, len, .. } = self;
        let Some(piece) = taken.run.pieces.front().cloned() else { return false };
        let mut rest = &piece[self.at..];
        let mut decoder = TellDecoder::default();
        let passed = catch_unwind(AssertUnwindSafe(|| {
            for _ in 0..FEW {
                if from.0.inbound.is_over() {
                    return;
                }
                let Some(frame) = next_frame(&mut rest) else { return };
                *len = PREFIX + frame.len();
                match decoder.decode(frame) {
                    Ok(tell) => match sink.try_deliver(from.address(), tell) {
                        Ok(()) => taken.handled(*len),
                        Err(error) => from.0.report(taken.failed(*len, error)),
                    },
                    Err(error) => from.0.report(taken.refused(*len, error)),
                }
            }
        }));
        if passed.is_err() {
            // Only this tell fails. The next call goes on after it.
            from.0.report(taken.sink_panicked(*len, PANICKED.into()));
        }
        self.at = piece.len() - rest.len();
        if rest.is_empty() {
            taken.run.pieces.pop_front();
            self.at = 0;
        }
        taken.publish();
        !from.0.inbound.is_over()
    }

    /// Lets other tasks run if the handler has had its turn.
    pub(super) async fn pause(&mut self) {
        if self.begun.elapsed() > TURN {
            self.compact();
            yield_now().await;
            self.begun = Instant::now();
        }
    }
}

impl Drop for HandOver {
    fn drop(&mut self) {
        // Tells that a fault has left behind must not be acknowledged with the next ones. After the node's end nothing is.
        if !self.from.0.inbound.is_over()
            && let Some(fault) = self.taken.fail_rest()
        {
            self.from.0.report(fault);
        }
        self.from.0.inbound.note_delivered(self.taken.run.len);
    }
}
