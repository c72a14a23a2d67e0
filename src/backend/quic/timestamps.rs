//! Measures how long packets take to the peer, apart from the way back.
//!
//! A node sends its clock's time, and the peer answers with it and with its own clock's time. The two clocks need not
//! agree, because only changes of the difference matter. Both messages are QUIC datagrams, so a lost one is not sent
//! again, and says nothing wrong.
//!
//! While a connection sees a queue, a [`Report`] goes with each timestamp to the [`Census`] of both nodes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use quinn::Connection;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, coop};

use crate::backend::congestion::{Census, Counted, Mark, Measured, Report};
use crate::util::standby::cover;
use crate::util::sync::Mutex;

/// How many timestamps may wait for their answers: those of five seconds. The oldest are forgotten.
const UNANSWERED: usize = 1024;

/// No timestamp is answered while so many bytes of datagrams wait, because they go before gossip.
const MAX_QUEUED: usize = 1024;

/// A timestamp that is never written otherwise. So the peer responds, and its response is ignored.
pub(super) const PROBE: Bytes = Bytes::from_static(&[0xff; 8]);

/// The datagrams for a [`Report`], and the response if there is a crowd.
const QUEUED: &[u8] = &[0];
const CONGESTED: &[u8] = &[1];
const CROWDED: &[u8] = &[2];

/// Shared by a connection's congestion controller and the task that sends and receives its timestamps.
#[derive(Debug)]
pub(super) struct Timestamps {
    /// This node's clock counts from here.
    begin: Instant,
    /// The controller wants a new measurement.
    wanted: Notify,
    /// A census has found a crowd, and the controller does not know yet.
    crowded: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    asked: VecDeque<Asked>,
    /// The answers, until the controller takes them.
    measured: VecDeque<Measured>,
    /// Goes with the next timestamp.
    report: Option<Report>,
}

/// A timestamp that is not answered yet. Like everything else, it waits in quinn until the controller permits the next
/// packet. That wait is not the network's, so the time counts from `sent`.
#[derive(Debug)]
struct Asked {
    written: u64,
    sent: Option<Mark>,
}

impl Default for Timestamps {
    fn default() -> Self {
        let begin = tokio::time::Instant::now().into_std();
        Self {
            begin,
            wanted: Notify::new(),
            crowded: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }
}

impl Timestamps {
    /// Starts over for a new controller. The first timestamp shows the path's delay before the connection has loaded it.
    pub(super) fn restart(&self) {
        *self.state.lock() = State::default();
        self.want();
    }

    pub(super) fn want(&self) {
        self.wanted.notify_one();
    }

    /// Wants a timestamp with this report. Returns whether a census has found a crowd since the last call.
    pub(super) fn want_with(&self, report: Option<Report>) -> bool {
        self.state.lock().report = report;
        self.want();
        self.crowded.swap(false, Relaxed)
    }

    /// quinn has sent something. What was written before went with it.
    pub(super) fn note_sent(&self, sent: Mark) {
        let mut state = self.state.lock();
        let waiting = state.asked.iter_mut().rev().take_while(|asked| asked.sent.is_none());
        waiting.for_each(|asked| asked.sent = Some(sent));
    }

    /// The oldest answer that the controller has not seen.
    pub(super) fn take(&self) -> Option<Measured> {
        self.state.lock().measured.pop_front()
    }

    fn clock(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.begin).as_micros() as u64
    }

    fn write(&self, now: Instant) -> u64 {
        let written = self.clock(now);
        let mut state = self.state.lock();
        if state.asked.len() == UNANSWERED {
            state.asked.pop_front();
        }
        state.asked.push_back(Asked { written, sent: None });
        written
    }

    /// The timestamp `written` has arrived when the peer's clock was at `theirs`.
    fn answered(&self, now: Instant, written: u64, theirs: u64) {
        let mut state = self.state.lock();
        let Some(n) = state.asked.iter().position(|asked| asked.written == written) else { return };
        // Earlier timestamps without an answer are forgotten too: they are lost, or their answers are.
        let sent = state.asked.drain(..=n).next_back().and_then(|asked| asked.sent);
        if let Some(sent) = sent {
            let micros = theirs.wrapping_sub(self.clock(sent.at)) as i64;
            state.measured.push_back(Measured { sent, micros, back: now });
        }
    }
}

/// What the connections of one endpoint share.
#[derive(Debug, Default)]
pub(super) struct PerEndpoint {
    /// When the endpoint last read from its sockets. Every timestamp had arrived by then.
    ///
    /// On a busy node each one then waits for the tasks of all connections. The peer would take that for a queue that never empties,
    /// and so for a competing flow's.
    pub(super) last_read: Mutex<Option<Instant>>,
    outgoing: Mutex<Census>,
    incoming: Mutex<Census>,
}

/// The task of one connection. It ends with the connection, or when this is dropped.
pub(super) struct Exchange(AbortHandle);

impl Exchange {
    /// Must be called within a tokio runtime.
    pub(super) fn start(
        connection: Connection,
        timestamps: Arc<Timestamps>,
        shared: Arc<PerEndpoint>,
    ) -> Arc<Self> {
        Arc::new(Self(tokio::spawn(cover(exchange(connection, timestamps, shared))).abort_handle()))
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn exchange(connection: Connection, timestamps: Arc<Timestamps>, shared: Arc<PerEndpoint>) {
    // tokio's, because a simulation has a clock of its own.
    let now = || tokio::time::Instant::now().into_std();
    let empty = connection.datagram_send_buffer_space();
    let send = |datagram| {
        if connection.datagram_send_buffer_space() + MAX_QUEUED > empty {
            let _ = connection.send_datagram(datagram);
        }
    };
    let (mut outgoing, mut incoming) = (Counted::default(), Counted::default());
    loop {
        // A peer may send datagrams without end, and other tasks must run too.
        coop::consume_budget().await;
        tokio::select! {
            // In this order, so that a simulation can be repeated exactly.
            biased;
            () = timestamps.wanted.notified() => {
                // Fails if the peer takes no datagrams. The controller then has the round-trip times alone.
                let written = timestamps.write(now()).to_be_bytes();
                let _ = connection.send_datagram(Bytes::copy_from_slice(&written));
                let Some(report) = timestamps.state.lock().report.take() else { continue };
                if shared.outgoing.lock().report(now(), report, &mut outgoing) {
                    timestamps.crowded.store(true, Relaxed);
                }
                send(Bytes::from_static(match report {
                    Report::Queued => QUEUED,
                    Report::Congested => CONGESTED,
                }));
            }
            received = connection.read_datagram() => {
                let Ok(datagram) = received else { return };
                if let Ok(theirs) = <[u8; 8]>::try_from(&datagram[..]) {
                    let arrived = shared.last_read.lock().unwrap_or_else(now);
                    let answer = [theirs, timestamps.clock(arrived).to_be_bytes()].concat();
                    send(answer.into());
                } else if let Ok(answer) = <[u8; 16]>::try_from(&datagram[..]) {
                    let both = u128::from_be_bytes(answer);
                    timestamps.answered(now(), (both >> 64) as u64, both as u64);
                } else if datagram == CROWDED {
                    timestamps.crowded.store(true, Relaxed);
                } else if datagram == QUEUED || datagram == CONGESTED {
                    let report = if datagram == QUEUED { Report::Queued } else { Report::Congested };
                    if shared.incoming.lock().report(now(), report, &mut incoming) {
                        send(Bytes::from_static(CROWDED));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_time_counts_from_when_a_timestamp_was_sent() {
        let timestamps = Timestamps::default();
        let at = |ms| timestamps.begin + Duration::from_millis(ms);
        let first = timestamps.write(at(1));
        timestamps.note_sent(Mark { at: at(4), bytes: 0 });
        let second = timestamps.write(at(6));
        let sent = Mark { at: at(8), bytes: 5_000 };
        timestamps.note_sent(sent);
        timestamps.answered(at(10), second, 9_000);
        assert_eq!(timestamps.take(), Some(Measured { sent, micros: 1_000, back: at(10) }));
        assert_eq!(timestamps.take(), None);
        timestamps.answered(at(11), first, 9_000);
        assert_eq!(timestamps.take(), None, "a later one was answered already");
    }

    #[test]
    fn answers_that_take_four_seconds_count() {
        let timestamps @ Timestamps { begin, .. } = Timestamps::default();
        for n in 0..800 {
            timestamps.write(begin + Duration::from_millis(5 * n));
            timestamps.note_sent(Mark { at: begin + Duration::from_millis(5 * n), bytes: 0 });
        }
        timestamps.answered(begin + Duration::from_secs(4), 0, 4_000_000);
        assert_eq!(timestamps.take().unwrap().micros, 4_000_000);
    }
}
