//! Runs quinn's tasks, so that small messages share packets, and so that paced packets leave on time.

use std::cell::{Cell, RefCell};
use std::io;
use std::mem::take;
use std::net::{IpAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use quinn::udp::Transmit;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::task::coop;
use tokio::time::{Sleep, sleep_until};

use super::arrivals::{self, Arrivals};
use super::path::{Egress, Port};
use super::socket::{Batch, Closable, Outlet, Split};
use crate::util::standby::cover;
use crate::util::standby::time::poll_sleep;

/// quinn's runtime for one endpoint: tokio's, with another order.
///
/// Each connection has a task that sends. A task that writes a message wakes it, and tokio runs a woken task next. So
/// each small message would leave in a packet of its own. Here the sending task first lets all tasks run that are ready,
/// and then sends what they have written together.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// Whether quinn has started the endpoint's own task, which is the first. It receives for all connections, and does not
    /// wait for others.
    has_first: AtomicBool,
    /// The listening socket, if the endpoint merges sends through [`send`].
    listening: Weak<Closable>,
}

impl Tasks {
    pub(super) fn new(listening: &Arc<Closable>) -> Self {
        Self { has_first: AtomicBool::new(false), listening: Arc::downgrade(listening) }
    }
}

impl Runtime for Tasks {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(at.into()))))
    }

    fn spawn(&self, task: Task) {
        if self.has_first.swap(true, Ordering::Relaxed) {
            let (listening, (timer, arrivals, outlet, turn)) =
                (self.listening.clone(), Default::default());
            tokio::spawn(cover(ConnectionTask {
                task,
                waited: false,
                timer,
                arrivals,
                outlet,
                listening,
                turn,
            }));
        } else {
            tokio::spawn(cover(arrivals::deliver(EndpointTask { task, behind_since: None })));
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// Also fires while the runtime is late.
#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        Sleep::reset(self.0.as_mut(), at.into());
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        poll_sleep(self.0.as_mut(), cx)
    }
}

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

tokio::task_local! {
    /// quinn calls a connection's congestion controller from the connection's task, but gives it no way to wake that task.
    static TURN: RefCell<Turn>;
}

/// One run of a connection's task.
#[derive(Default)]
struct Turn {
    began: Option<Instant>,
    /// Whether quinn has read the controller's window, and has sent nothing since.
    requested: bool,
    /// The same while the backlog drains.
    drain_requested: bool,
    /// When the task has to run again, because the pacer holds a packet back.
    again: Option<Instant>,
    /// Whether the pacer has refused the latest request.
    refused: bool,
    /// Whether quinn's next read of the window is for its own pacer, which is to be bypassed.
    bypass: bool,
    has_discarded: bool,
    /// These outlast the run.
    ack_pending: bool,
    batch: Batch,
    egress: Egress,
    host: Option<IpAddr>,
    /// Of the next large packet.
    number: u16,
    /// The length of the MTU probe that the socket has discarded, while quinn takes it to be in flight.
    discarded_probe: Option<u64>,
}

impl Turn {
    fn take_split(&mut self) -> Split {
        let split = self.egress.once.take().unwrap_or(self.egress.split);
        self.has_discarded |= split.discards();
        split
    }
}

/// Outside a connection's task this returns the default.
fn in_turn<T: Default>(action: impl FnOnce(&mut Turn) -> T) -> T {
    TURN.try_with(|turn| action(&mut turn.borrow_mut())).unwrap_or_default()
}

/// Sends on `socket`. In a connection's task the packets may wait for more until the end of the run.
pub(super) fn send(socket: &dyn AsyncUdpSocket, transmit: &Transmit<'_>) -> io::Result<()> {
    in_turn(|turn| {
        turn.host = Some(transmit.destination.ip());
        let split = turn.take_split();
        // quinn makes no other packet that is longer than its MTU.
        if !split.discards() && split.is_too_long(transmit) {
            turn.discarded_probe = Some(transmit.contents.len() as u64);
        }
        Some(split.send(socket, &mut turn.batch, &mut turn.number, transmit))
    })
    .unwrap_or_else(|| socket.try_send(transmit))
}

/// Whether the bytes that quinn has `in_flight` are just an MTU probe that never left this node.
pub(super) fn is_discarded_probe(in_flight: u64) -> bool {
    in_turn(|turn| {
        turn.discarded_probe.take_if(|len| *len > in_flight);
        turn.discarded_probe == Some(in_flight)
    })
}

/// Where the running task has last sent to.
pub(super) fn host() -> Option<IpAddr> {
    in_turn(|turn| turn.host)
}

/// The port that the running task sends from.
pub(super) fn port() -> Port {
    in_turn(|turn| turn.egress.port.clone())
}

/// What becomes of the packets that quinn has just made.
pub(super) fn take_split() -> Split {
    in_turn(Turn::take_split)
}

/// How many packets quinn may make for one send.
pub(super) fn batch() -> usize {
    in_turn(|turn| turn.egress.split).batch
}

/// Holds for the running connection until further notice.
pub(super) fn set_egress(egress: Egress) {
    in_turn(|turn| turn.egress = egress);
}

/// When the present run of a connection's task began. `None` in other tasks.
pub(super) fn turn_began() -> Option<Instant> {
    in_turn(|turn| turn.began)
}

/// quinn reads the window for a packet. If it is `refused` or then sends none, the task runs `again` at that time.
pub(super) fn note_request(again: Option<Instant>, refused: bool) {
    in_turn(|turn| (turn.requested, turn.again, turn.refused) = (true, again, refused));
}

/// quinn reads the window for a packet while the backlog drains.
pub(super) fn note_drain() {
    in_turn(|turn| turn.drain_requested = true);
}

/// The packet that quinn asks for may leave at once.
///
/// If a packet fits the window, quinn reads the window again and paces by it and by its average RTT. A pause of the peer inflates that
/// average for dozens of acknowledgements, in which the connection would crawl and even its probes would wait.
pub(super) fn bypass_pacer() {
    in_turn(|turn| turn.bypass = true);
}

/// Whether [`bypass_pacer`] was called since the last time.
pub(super) fn take_bypass() -> bool {
    in_turn(|turn| take(&mut turn.bypass))
}

/// Whether packets have arrived since the running connection last sent any.
pub(super) fn is_ack_pending() -> bool {
    in_turn(|turn| turn.ack_pending)
}

/// quinn has made packets. Returns whether it had [asked for them](note_drain), and whether packets had arrived since its last.
pub(super) fn take_send() -> (bool, bool) {
    in_turn(|turn| {
        // The last packet may not have fitted the window after all.
        turn.bypass = false;
        (take(&mut turn.drain_requested), take(&mut turn.ack_pending))
    })
}

/// quinn has sent packets. Returns whether it had read the controller's window.
pub(super) fn take_request() -> bool {
    in_turn(|turn| {
        // A refused packet still waits. quinn asks for it again at once, but does not promise to.
        turn.again.take_if(|_| !turn.refused);
        take(&mut turn.requested)
    })
}

/// The endpoint's task runs once more for each such time that it has waited with datagrams left to read.
const WAIT_PER_RUN: Duration = Duration::from_micros(250);

thread_local! {
    /// Whether the last read of the sockets has returned datagrams.
    static RECEIVED: Cell<bool> = const { Cell::new(false) };
}

/// The endpoint's task has read the sockets.
pub(super) fn note_read(received: bool) {
    RECEIVED.set(received);
}

/// The task that receives for all connections.
///
/// quinn yields after 50 µs of that. Among a thousand busy tasks it would read a few dozen datagrams in each round of the scheduler,
/// and the socket would drop the rest, whose repeats make the rounds longer still. So it gets a share of the time instead.
struct EndpointTask {
    task: Task,
    /// When it yielded with datagrams left to read.
    behind_since: Option<Instant>,
}

impl Future for EndpointTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let waited = self.behind_since.take().map(|since| TokioRuntime.now() - since);
        let runs = waited.unwrap_or_default().as_micros() / WAIT_PER_RUN.as_micros();
        // tokio's budget ends this after 128 reads at the latest.
        for _ in 0..=runs {
            RECEIVED.set(false);
            if self.task.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            if !coop::has_budget_remaining() {
                break;
            }
            if !RECEIVED.get() {
                return Poll::Pending;
            }
        }
        self.behind_since = Some(TokioRuntime.now());
        Poll::Pending
    }
}

/// The task of a connection. Each time that it is woken, the tasks that are ready run before it.
struct ConnectionTask {
    task: Task,
    waited: bool,
    /// The pacer's timer, while a packet waits for it.
    timer: Option<Pin<Box<Sleep>>>,
    /// `None` before the first run.
    arrivals: Option<Arc<Arrivals>>,
    outlet: Outlet,
    listening: Weak<Closable>,
    /// The last run.
    turn: Turn,
}

impl ConnectionTask {
    fn wake_at(&mut self, at: tokio::time::Instant, cx: &mut Context<'_>) {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
        timer.as_mut().reset(at);
        if poll_sleep(timer.as_mut(), cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }
}

impl Future for ConnectionTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.waited = !self.waited;
        if self.waited {
            // tokio puts a task that wakes itself at the end of its queue.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let arrivals = Arc::clone(self.arrivals.get_or_insert_with(|| Arrivals::new(cx.waker())));
        let turn = Turn {
            began: Some(TokioRuntime.now()),
            ack_pending: arrivals.take() || self.turn.ack_pending,
            batch: take(&mut self.outlet.batch),
            egress: take(&mut self.turn.egress),
            host: self.turn.host,
            number: self.turn.number,
            discarded_probe: self.turn.discarded_probe,
            ..Turn::default()
        };
        let (polled, mut turn) = TURN.sync_scope(turn.into(), || {
            let polled = self.task.as_mut().poll(&mut Context::from_waker(&Waker::from(arrivals)));
            (polled, in_turn(take))
        });
        match turn.again {
            Some(at) => self.wake_at(at.into(), cx),
            None => self.timer = None,
        }
        match &turn.egress.draining {
            // Only a run that discards nothing shows that the backlog has drained.
            Some(_) if turn.has_discarded => cx.waker().wake_by_ref(),
            Some(path) => turn.egress = path.on_drained(),
            None => {}
        }
        let Self { outlet, listening, .. } = &mut *self;
        outlet.batch = take(&mut turn.batch);
        outlet.flush(cx, || match &turn.egress.port {
            Port::Listening => listening.upgrade(),
            Port::Spare(socket) => Some(Arc::clone(socket)),
        });
        self.turn = turn;
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_connection_runs_after_the_tasks_that_are_ready() {
        let tasks = Tasks::default();
        let (done, mut order) = mpsc::unbounded_channel();
        for name in ["endpoint", "connection"] {
            let done = done.clone();
            tasks.spawn(Box::pin(async move { done.send(name).unwrap() }));
        }
        tokio::spawn(async move { done.send("caller").unwrap() });
        let mut ran = Vec::new();
        while let Some(name) = order.recv().await {
            ran.push(name);
        }
        assert_eq!(ran, ["endpoint", "caller", "connection"]);
    }

    #[tokio::test(start_paused = true)]
    async fn endpoint_catches_up_after_a_long_round() {
        let reads = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&reads);
        let task = Box::pin(std::future::poll_fn(move |_| {
            note_read(counted.fetch_add(1, Ordering::Relaxed) < 50);
            Poll::Pending
        }));
        let mut endpoint = EndpointTask { task, behind_since: None };
        for (waited, total) in [(0, 1), (0, 2), (40, 43), (40, 51), (40, 52)] {
            tokio::time::advance(waited * WAIT_PER_RUN).await;
            let _ = Pin::new(&mut endpoint).poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(reads.load(Ordering::Relaxed), total);
        }
    }
}
