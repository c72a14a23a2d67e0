//! The controllers as the model wants them: ours, and those of competing flows.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::super::census::{Census, Counted, Report};
use super::super::{Ack, LowDelay, Mark, Measured};
use super::model::{Control, MTU, Pacer};

pub(super) struct Ours {
    control: LowDelay,
    epoch: Instant,
    /// The bytes of the present acknowledgement, and when the newest of them were sent.
    acked: (u64, Duration),
    /// Turns a timestamp's true delay in microseconds into the peer's answer, if there is one.
    peer: fn(i64) -> Option<i64>,
    census: Rc<RefCell<Census>>,
    counted: Counted,
    /// The node's connections that are always congested, on another link.
    elsewhere: Vec<Counted>,
}

impl Ours {
    pub(super) fn new() -> Self {
        // The two clocks do not agree.
        Self::with_peer(|took| Some(took - 1_000_000))
    }

    pub(super) fn with_peer(peer: fn(i64) -> Option<i64>) -> Self {
        let epoch = Instant::now();
        let (acked, census, counted, elsewhere) = Default::default();
        Self {
            control: LowDelay::new(epoch, MTU as u16),
            epoch,
            acked,
            peer,
            census,
            counted,
            elsewhere,
        }
    }

    pub(super) fn with_congested_siblings(mut self, count: usize) -> Self {
        self.elsewhere.resize_with(count, Counted::default);
        self
    }

    /// Another connection of the same node.
    pub(super) fn sibling(&self) -> Self {
        let (epoch, census) = (self.epoch, Rc::clone(&self.census));
        Self { control: LowDelay::new(epoch, MTU as u16), epoch, census, ..Self::new() }
    }
}

impl Control for Ours {
    fn acked(&mut self, _: Duration, sent: Duration, bytes: u64, _: bool, _: Duration) {
        self.acked = (self.acked.0 + bytes, sent);
    }

    fn end_acks(&mut self, now: Duration, in_flight: u64, app_limited: bool) {
        let (bytes @ 1.., sent) = std::mem::take(&mut self.acked) else { return };
        let ack = Ack { bytes, newest: self.epoch + sent, in_flight, app_limited };
        self.control.acked(self.epoch + now, ack);
    }

    fn lost(&mut self, now: Duration, sent: Duration, bytes: u64, persistent: bool) {
        self.control.lost(self.epoch + now, self.epoch + sent, bytes, persistent);
    }

    fn window(&self) -> u64 {
        self.control.window()
    }

    fn took(&mut self, now: Duration, sent: Mark, took: Duration) {
        let back = self.epoch + now;
        if let Some(micros) = (self.peer)(took.as_micros() as i64) {
            self.control.on_echo(back, Measured { sent, micros, back });
        }
    }

    fn sent(&mut self, now: Duration, bytes: u64) -> Option<Mark> {
        let mark = self.control.sent(self.epoch + now, bytes);
        for counted in &mut self.elsewhere {
            self.census.borrow_mut().report(mark.at, Report::Congested, counted);
        }
        if let Some(report) = self.control.report()
            && self.census.borrow_mut().report(mark.at, report, &mut self.counted)
        {
            self.control.on_crowd();
        }
        (mark.bytes == 0 || self.control.wants_timestamp(mark.at)).then_some(mark)
    }

    fn wait(&self, now: Duration, _: &mut Pacer, _: Duration) -> Option<Duration> {
        self.control.allowance(self.epoch + now).err().map(|until| until - self.epoch)
    }
}

/// TCP whose window does not depend on loss: BBR, or a flow that its own host holds back, as Linux's small queues do.
pub(super) struct Windowed<F> {
    /// The bytes at each millisecond.
    window: F,
    now: Duration,
}

impl<F: Fn(u64) -> u64> Windowed<F> {
    pub(super) fn new(window: F) -> Self {
        Self { window, now: Duration::ZERO }
    }
}

impl<F: Fn(u64) -> u64> Control for Windowed<F> {
    fn acked(&mut self, _: Duration, _: Duration, _: u64, _: bool, _: Duration) {}

    fn end_acks(&mut self, now: Duration, _: u64, _: bool) {
        self.now = now;
    }

    fn lost(&mut self, _: Duration, _: Duration, _: u64, _: bool) {}

    fn window(&self) -> u64 {
        (self.window)(self.now.as_millis() as u64)
    }
}

/// quinn's Cubic, which other programs use.
pub(super) struct LossBased {
    /// In packets, as `most`, where the last loss was, and `step`, what has grown since the last packet.
    window: f64,
    most: f64,
    step: f64,
    slow_start: bool,
    reduced: Option<Duration>,
}

impl LossBased {
    pub(super) fn new() -> Self {
        Self { window: 10.0, most: 0.0, step: 0.0, slow_start: true, reduced: None }
    }
}

impl Control for LossBased {
    fn acked(&mut self, now: Duration, sent: Duration, _: u64, limited: bool, srtt: Duration) {
        if limited || self.reduced.is_some_and(|reduced| sent <= reduced) {
            return;
        }
        if self.slow_start {
            self.window += 1.0;
            return;
        }
        let past = (now - self.reduced.unwrap_or(now)).as_secs_f64();
        let rtt = srtt.as_secs_f64();
        let k = (self.most * 0.3 / 0.4).cbrt();
        let cubic = 0.4 * (past + rtt - k).powi(3) + self.most;
        let reno = self.most * 0.7 + 3.0 * 0.3 / 1.7 * past / rtt;
        self.step += match cubic < reno {
            true => (reno - self.window).max(0.0),
            false => (cubic - self.window).max(0.0) / self.window,
        };
        if self.step >= 1.0 {
            self.window += 1.0;
            self.step = 0.0;
        }
    }

    fn end_acks(&mut self, _: Duration, _: u64, _: bool) {}

    fn lost(&mut self, now: Duration, sent: Duration, _: u64, _: bool) {
        if self.reduced.is_some_and(|reduced| sent <= reduced) {
            return;
        }
        let fast = self.window < self.most;
        self.most = self.window * if fast { 0.85 } else { 1.0 };
        self.window = (self.window * 0.7).max(2.0);
        (self.reduced, self.slow_start) = (Some(now), false);
    }

    fn window(&self) -> u64 {
        (self.window * MTU as f64) as u64
    }
}
