//! Passes received tells to a handler, and notes what became of them.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::received::Received;
use crate::error::CallError;
use crate::messaging::sink::{Arrival, Obstacle, RemoteMessageSink, Undelivered};
use crate::payload::context::{CallContext, NodeContext};
use crate::peer::Peer;
use crate::peer::inbound::Taken;
use crate::peer::inbound::activity::Activity;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::{PANICKED, Pass};
use crate::util::tasks::BoxFuture;
use crate::util::text::escape_truncated;
use crate::util::yielding::TURN;
use crate::wire::call::Refusal;
use crate::wire::frame::{PREFIX, RemoteTellRef, TellDecoder, next_frame};
use crate::wire::typed::{is_topic_frame, plain_message, split_context};

/// How many tells a sink gets before the node looks at the clock, because that takes a part of the time of a small tell.
pub(super) const FEW: usize = 16;

/// How many characters of the reason for a returned tell are sent.
pub(super) const MAX_REASON: usize = 200;

/// Tells that were received together and go to their handlers one after another. When this is dropped, the lane
/// goes on.
pub(crate) struct HandOver {
    /// It has the values of the latest tell, which the next one usually repeats.
    from: Peer,
    /// The context of the process that has sent the tells, and the version of it that `from` has.
    context: Arc<NodeContext>,
    context_version: u64,
    taken: Taken,
    /// Where the next frame begins in the first piece.
    at: usize,
    /// The length of the frame that a handler has now, or 0.
    len: usize,
    /// When the handler's turn began.
    begun: Instant,
    is_compact: bool,
    /// Which tells the present handler gets, for as long as `pass` is valid.
    scope: Scope,
    pub(super) pass: Pass,
    /// How many tells it has finished, and how those failed that did.
    pub(super) passed: u64,
    pub(super) failures: Vec<Failure>,
}

/// Which tells a handler gets after its first one.
pub(super) enum Scope {
    /// None. The tell has the context that the interceptor has seen, or this one if that has changed it.
    One(Option<Box<CallContext>>),
    /// All up to the next message of a topic.
    Raw,
    While(Box<dyn Fn(&RemoteTellRef<'_>) -> bool + Send + Sync>),
}

/// What follows after a sink has had a few tells.
pub(super) enum Then {
    GoOn,
    /// It takes the next tell only after this.
    Wait(BoxFuture<'static, ()>),
    Stop,
}

impl HandOver {
    pub(super) fn new(from: Peer, taken: Taken, pass: Pass) -> Self {
        let (begun, scope, failures) = (Instant::now(), Scope::Raw, Vec::new());
        Self {
            context: from.core.sender_context(),
            context_version: 0,
            from,
            taken,
            at: 0,
            len: 0,
            begun,
            is_compact: false,
            scope,
            pass,
            passed: 0,
            failures,
        }
    }

    pub(super) fn activity(&self) -> Arc<Activity> {
        self.taken.activity()
    }

    /// The next tells go to another handler.
    #[inline]
    pub(super) fn limit_to(&mut self, scope: Scope) {
        (self.scope, self.passed) = (scope, 0);
        self.failures.clear();
    }

    /// Copies small tells, for a handler that may keep them for long. Otherwise they would keep the memory of
    /// all packets that came with them.
    pub(super) fn compact(&mut self) {
        if !std::mem::replace(&mut self.is_compact, true) {
            // First, because the tell that a handler has now is still part of the run.
            self.taken.note_targets();
            if let Some(piece) = self.taken.run.pieces.front_mut() {
                piece.advance(std::mem::take(&mut self.at));
            }
            self.taken.run.compact();
        }
    }

    /// Where the next frame is in the first piece. `None` after the last one, or when the node has ended.
    #[inline]
    fn locate(&mut self) -> Option<Range<usize>> {
        let pieces = &mut self.taken.run.pieces;
        while pieces.front()?.len() == self.at {
            pieces.pop_front();
            self.at = 0;
        }
        let len = next_frame(&mut &pieces[0][self.at..])?.len();
        (!self.from.core.inbound.is_over()).then_some(self.at + PREFIX..self.at + PREFIX + len)
    }

    /// Whether the present handler may get any further tell.
    #[inline]
    fn may_continue(&self) -> bool {
        self.pass.is_valid() && (self.passed == 0 || !matches!(self.scope, Scope::One(_)))
    }

    /// Whether the present handler gets `frame`, which is the next one. Most scopes need not `decode` it.
    #[inline]
    fn is_in_scope<'a>(
        &self,
        frame: &[u8],
        decode: impl FnOnce() -> Option<RemoteTellRef<'a>>,
    ) -> bool {
        self.pass.is_valid()
            && match &self.scope {
                _ if self.passed == 0 => true,
                Scope::One(_) => false,
                Scope::Raw => !is_topic_frame(frame),
                Scope::While(same) => decode().is_some_and(|tell| same(&tell)),
            }
    }

    /// Shows the next tell, and leaves it. Reports the frames before it that cannot be decoded.
    pub(super) fn peek<T>(&mut self, show: impl FnOnce(&RemoteTellRef<'_>) -> T) -> Option<T> {
        loop {
            let frame = self.locate()?;
            match TellDecoder::default().decode(&self.taken.run.pieces[0][frame.clone()]) {
                Ok(tell) => return Some(show(&tell)),
                Err(error) => self.from.core.report(self.taken.refused(frame.end - self.at, error)),
            }
            self.at = frame.end;
        }
    }

    /// The next frame, which stays the next one.
    pub(super) fn next_frame(&mut self) -> Option<Bytes> {
        let frame = self.locate()?;
        Some(self.taken.run.pieces[0].slice(frame))
    }

    /// The next tell for the present handler. Call [`handled`](Self::handled) after it.
    pub(super) fn next(&mut self) -> Option<Received> {
        if !self.may_continue() {
            return None;
        }
        let frame = self.next_frame()?;
        if !self.is_in_scope(&frame, || TellDecoder::default().decode(&frame).ok()) {
            return None;
        }
        self.prepare_sender();
        let len = PREFIX + frame.len();
        let tell = Received::new(self.sender(), frame)?;
        (self.len, self.at) = (len, self.at + len);
        Some(tell)
    }

    /// The payload of the next tell, if that is a [plain message](plain_message) of `topic`. Otherwise the tell is left for
    /// [`next`](Self::next), whose result costs several times as much.
    #[inline]
    pub(super) fn next_of_topic(&mut self, topic: &str) -> Option<&[u8]> {
        if !self.may_continue() {
            return None;
        }
        let frame = self.locate()?;
        let message = plain_message(&self.taken.run.pieces[0][frame.clone()]);
        let (_, payload) = message.filter(|(path, _)| *path == topic.as_bytes())?;
        let (values, payload) = split_context(payload);
        self.from.context_mut().set_own(values).then_some(())?;
        (self.len, self.at) = (frame.end - self.at, frame.end);
        Some(payload)
    }

    /// Gives the [`sender`](Self::sender) the values of the next tell.
    pub(super) fn prepare_sender(&mut self) {
        let message =
            self.locate().and_then(|frame| plain_message(&self.taken.run.pieces[0][frame]));
        let values = message.map(|(_, payload)| split_context(payload).0).unwrap_or_default();
        if !self.from.context_mut().set_own(values) {
            self.from.context_mut().set_own(&[]);
        }
    }

    /// The same if the next tell is a plain message of `topic` for the present handler. Returns whether it is.
    pub(super) fn prepare_sender_of(&mut self, topic: &str) -> bool {
        let is_of_topic = self.next_of_topic(topic).is_some();
        self.put_back();
        is_of_topic
    }

    /// Makes the tell that a handler has now the next one again.
    fn put_back(&mut self) {
        self.at -= std::mem::take(&mut self.len);
    }

    /// The sender of the next tell, with its latest context.
    #[inline(always)]
    pub(super) fn sender(&mut self) -> Peer {
        match &self.scope {
            Scope::One(Some(changed)) => {
                return self.from.clone().for_handler().with_received(CallContext::clone(changed));
            }
            Scope::One(None) => {}
            _ => _ = self.context(),
        }
        self.from.clone().for_handler()
    }

    /// The context of that sender.
    #[inline(always)]
    pub(super) fn context(&mut self) -> &CallContext {
        let version = self.context.version();
        if version != self.context_version {
            self.context_version = version;
            self.from.context_mut().refresh(&self.context);
        }
        self.from.context()
    }

    /// Notes that the handler has finished with the last tell, and with which error, if any.
    #[inline]
    pub(super) fn handled(&mut self, error: Option<String>) {
        let len = std::mem::take(&mut self.len);
        match error {
            None => self.taken.handled(len),
            Some(error) => {
                self.failures.push(Failure::FAILED);
                self.from.core.report(self.taken.failed(len, error));
            }
        }
        self.passed += 1;
        self.taken.publish();
    }

    /// Notes that the handler has panicked or was cancelled, if it had a tell then.
    pub(super) fn interrupted(&mut self, error: String) {
        if self.len > 0 {
            self.handled(Some(error));
        }
    }

    /// Notes that the tell to `path` has failed, which a handler has now, or else is the next one. If no handler has run, its
    /// sender gets it back with the reason.
    pub(super) fn stopped(&mut self, path: &str, error: CallError) {
        let path = escape_truncated(path, 200);
        let (refusal, reason) = error.refusal();
        let text = match refusal {
            Refusal::Failed => return self.interrupted(format!("`{path}`: {reason}")),
            Refusal::NoHandler => format!("`{path}` has no handler"),
            Refusal::Undecodable => format!("`{path}`: {reason}"),
            _ => format!("`{path}` was refused: {reason}"),
        };
        if self.len == 0 {
            let Some(frame) = self.locate() else { return };
            (self.len, self.at) = (frame.end - self.at, frame.end);
        }
        self.taken.return_next(refusal, &reason.chars().take(MAX_REASON).collect::<String>());
        self.handled(Some(text));
        self.failures.pop();
        self.failures.push(Failure::from(&error));
    }

    /// Passes the next few tells to a sink, which borrows them.
    pub(super) fn pass_few(&mut self, sink: &dyn RemoteMessageSink) -> Then {
        if self.locate().is_none() {
            return Then::Stop;
        }
        let piece = self.taken.run.pieces[0].clone();
        let mut decoder = TellDecoder::default();
        let more = catch_unwind(AssertUnwindSafe(|| {
            for _ in 0..FEW {
                let Some(frame) = next_frame(&mut &piece[self.at..]) else { return Then::GoOn };
                let Ok(tell) = decoder.decode(frame) else { return Then::Stop };
                if self.from.core.inbound.is_over() || !self.is_in_scope(frame, || Some(tell)) {
                    return Then::Stop;
                }
                self.len = PREFIX + frame.len();
                self.at += self.len;
                let arrival =
                    Arrival { peer: &self.from.core, tells: &self.taken, time: self.begun };
                match sink.deliver_or_return(arrival, tell) {
                    Ok(()) => {
                        self.taken.handled(std::mem::take(&mut self.len));
                        self.passed += 1;
                    }
                    Err(Undelivered(Obstacle::Refused(refusal, text))) => {
                        self.refused(refusal, text)
                    }
                    Err(Undelivered(Obstacle::NotYet(wait))) => {
                        self.put_back();
                        self.compact();
                        return Then::Wait(wait);
                    }
                }
            }
            Then::GoOn
        }));
        if more.is_err() {
            // Only this tell fails. The next call goes on after it.
            self.from
                .core
                .report(self.taken.failed(std::mem::take(&mut self.len), PANICKED.into()));
            self.failures.push(Failure::FAILED);
            self.passed += 1;
        }
        self.taken.publish();
        more.unwrap_or(Then::GoOn)
    }

    fn refused(&mut self, refusal: Refusal, text: String) {
        if refusal != Refusal::Failed {
            self.taken.return_next(refusal, &text.chars().take(MAX_REASON).collect::<String>());
        }
        self.handled(Some(text));
    }

    pub(super) fn has_had_its_turn(&self) -> bool {
        self.begun.elapsed() > TURN
    }

    /// Lets other tasks run if the handler has had its turn. Not within an interceptor, which would take that for the handler's time.
    pub(super) async fn pause(&mut self) {
        if !matches!(self.scope, Scope::One(_)) && self.has_had_its_turn() {
            self.from.core.node.note_progress();
            self.compact();
            yield_now().await;
            self.begun = Instant::now();
        }
    }
}

impl Drop for HandOver {
    fn drop(&mut self) {
        // Tells that a fault has left behind must not be acknowledged with the next ones. After the node's end nothing is.
        if !self.from.core.inbound.is_over()
            && let Some(fault) = self.taken.fail_rest()
        {
            self.from.core.report(fault);
        }
        self.from.core.inbound.note_delivered(self.taken.run.len);
        self.from.core.node.note_progress();
    }
}
