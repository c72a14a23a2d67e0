//! Both ends of a call: the caller's, and the one that answers.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::two_way::{expect_end, read_exact, receive, send};
use super::{Shared, byte_stream, spans};
use crate::error::{AssociationError, CallError, StreamError};
use crate::link::{Link, SendHalf, TwoWayError};
use crate::peer::call::{Asked, Asking, CallLimits, ForUsers, Opening};
use crate::peer::inbound::Grant;
use crate::peer::{Peer, trace};
use crate::stats::{ConnectionInfo, LinkStats};
use crate::wire::call::{Question, Refusal, read_answer, read_question, refuse, set_time_left};
use crate::wire::control::{Greeting, TWO_WAY};
use crate::wire::frame::{CHUNK, PREFIX};
use crate::wire::two_way::announced;

/// How long a peer that gives up calls may take to close the connection as well. It does both when it ends.
const CLOSING: Duration = Duration::from_secs(1);

/// The active link, and what the peer's greeting says about it.
pub(crate) struct ActiveLink<L: Link> {
    link: L,
    lanes: u8,
    window: u64,
    /// Whether the peer knows calls and byte streams.
    two_way: bool,
    /// Keeps the link open while a caller has this.
    user: watch::Receiver<()>,
}

impl<L: Link> ActiveLink<L> {
    /// `user`: keeps the link open.
    pub(crate) fn new(link: L, greeting: &Greeting, user: watch::Receiver<()>) -> Self {
        let (lanes, window) = (greeting.lanes, greeting.stream_window);
        let two_way = greeting.extension(TWO_WAY).is_some();
        Self { link, lanes, window, two_way, user }
    }

    async fn ask(
        &self,
        asked: &mut Asked,
        room: &CallLimits,
    ) -> Result<(Bytes, Option<Grant>), CallError> {
        if !self.two_way {
            return Err(CallError::Unsupported);
        }
        // The peer limits how many streams are open.
        asked.late = CallError::TooMany;
        let opened = self.link.open_two_way().await;
        let (mut out, mut arriving) = opened.map_err(CallError::ConnectionLost)?;
        let Some(mut question) = asked.question.take() else {
            return Err(CallError::DeadlinePassed);
        };
        let left = asked.deadline.saturating_duration_since(Instant::now());
        set_time_left(&mut question.message, left);
        asked.late = CallError::DeadlinePassed;
        let answered = async {
            send(&mut out, question.into()).await?;
            let mut prefix = [0; PREFIX];
            read_exact(&mut arriving, &mut prefix).await?;
            let len = announced(prefix).ok_or(TwoWayError::GivenUp(0))?;
            let held = room.received.grant(len).await;
            let answer = receive(&mut arriving, len).await?.freeze();
            expect_end(&mut arriving).await?;
            Ok((answer, held))
        };
        let (answer, room) = match answered.await {
            Ok(answered) => answered,
            Err(TwoWayError::Link(reason)) => return Err(CallError::ConnectionLost(reason)),
            Err(TwoWayError::GivenUp(_)) => {
                let closed = timeout(CLOSING, self.link.closed()).await;
                let breach = || AssociationError::Protocol("it gave up a call".into());
                return Err(CallError::ConnectionLost(closed.unwrap_or_else(|_| breach())));
            }
        };
        match read_answer(&answer) {
            Ok(payload) => Ok((payload, room)),
            Err((Refusal::NoHandler, _)) => Err(CallError::NoHandler),
            Err((Refusal::Failed, text)) => Err(CallError::Failed(text)),
            Err((Refusal::Undecodable, text)) => Err(CallError::QuestionRefused(text)),
            Err((Refusal::ShuttingDown, _)) => Err(CallError::ShuttingDown),
        }
    }
}

impl<L: Link> ForUsers for ActiveLink<L> {
    fn stats(&self) -> LinkStats {
        self.link.stats()
    }

    fn info(&self) -> ConnectionInfo {
        ConnectionInfo { tell_lanes: self.lanes, stream_window: self.window, ..self.link.info() }
    }

    fn ask<'a>(&'a self, asked: &'a mut Asked, room: &'a CallLimits) -> Asking<'a> {
        Box::pin(self.ask(asked, room))
    }

    fn open(&self, opening: Bytes) -> Opening<'_> {
        Box::pin(async move {
            if !self.two_way {
                return Err(StreamError::Unsupported);
            }
            let halves = byte_stream::open(&self.link, opening).await?;
            Ok((halves, self.user.clone()))
        })
    }
}

/// Answers a call whose question has `len` bytes. If the caller gives up, or its deadline passes, drops the
/// handler's future.
pub(super) async fn answer<L: Link>(
    shared: &Shared<L>,
    mut out: L::SendHalf,
    arriving: L::ReceiveHalf,
    len: usize,
    reserved: bool,
) {
    // An error means that nobody waits for the answer any more.
    let _ = try_answer(shared, &mut out, arriving, len, reserved).await;
    // quinn keeps a record of each stream that was polled and did not end in this way.
    out.finish();
    let _ = poll_fn(|cx| out.poll_done(cx)).await;
}

async fn try_answer<L: Link>(
    shared: &Shared<L>,
    out: &mut L::SendHalf,
    mut arriving: L::ReceiveHalf,
    len: usize,
    reserved: bool,
) -> Result<(), TwoWayError> {
    let refusal = match (shared.peer.node.is_running(), shared.handlers.calls.is_empty()) {
        (false, _) => Some(Refusal::ShuttingDown),
        (true, true) => Some(Refusal::NoHandler),
        (true, false) => None,
    };
    if let Some(refusal) = refusal {
        // Such a node holds no questions, so it needs no memory for calls.
        let mut left = len;
        while left > 0 {
            left -= receive(&mut arriving, left.min(CHUNK)).await?.len();
        }
        return send(out, refuse(refusal, "").freeze()).await;
    }
    let room = shared.peer.calls().answered(reserved);
    let answering = async {
        let place = room.places.place().await;
        let held = room.received.grant(len).await;
        let message = receive(&mut arriving, len).await?.freeze();
        expect_end(&mut arriving).await?;
        let Question { name, time_left, trace, payload } =
            read_question(&message).ok_or(TwoWayError::GivenUp(0))?;
        let Some(handler) = shared.handlers.calls.get(name) else {
            return Ok(refuse(Refusal::NoHandler, "").freeze());
        };
        let span = spans::call(&shared.span, name);
        trace::set_parent(&span, &trace);
        drop(message);
        let handling = async {
            let answer = handler.answer(Peer::new(Arc::clone(&shared.peer)), payload).await;
            drop(held);
            room.hold(answer, &place).await.into()
        };
        // After the deadline the answer is empty. The caller does not wait for it any more.
        Ok(timeout(time_left, handling.instrument(span)).await.unwrap_or_default())
    };
    let answer = tokio::select! {
        biased;
        // First, so that a caller that has given up takes nothing: neither a place nor a handler.
        _ = poll_fn(|cx| out.poll_done(cx)) => return Err(TwoWayError::GivenUp(0)),
        answer = answering => answer?,
    };
    send(out, answer).await
}
