//! The flow task of a connection: drains its streams, reads and writes the flow streams, and runs the scheduler.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::sync::{SetOnce, mpsc};
use tokio::task::{JoinSet, coop};
use tokio::time::{Instant, Sleep, sleep};

use super::credit::{Credit, MIN_WINDOW};
use super::grants::Grants;
use super::ledger::Ledger;
use super::shares::Priority;
use super::state::{Flow, FlowTask, Job};
use super::window::Windows;
use crate::backend::quic::close::Closing;
use crate::config::Config;
use crate::error::AssociationError;
use crate::node_state::decisions::log_decision;
use crate::util::standby::cover;
use crate::util::standby::time::poll_sleep;
use crate::util::sync::Mutex;
use crate::wire::flow::{INITIAL_WINDOW, LEN, Message};

/// How often priorities are revised while streams compete.
const SCHEDULE_INTERVAL: Duration = Duration::from_millis(5);

/// A window shrinks when most of it was unused for so long. Credit is recalled as often.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// A peer that leaves so many bytes of messages other than read offsets unread, beyond its QUIC window, loses the connection.
/// One message for each stream comes on top.
const MAX_OUTBOX: usize = 64 * 1024;

impl FlowTask {
    /// Must be called within a tokio runtime, before any stream is opened.
    pub(in crate::backend::quic) fn start(connection: &Connection, config: &Config) -> Arc<Self> {
        let (jobs, queue) = mpsc::unbounded_channel();
        let flow = Arc::new(Flow {
            closing: Closing::default(),
            peer_token: SetOnce::new(),
            terms: OnceLock::new(),
            credit_given: 0.into(),
            streams: 0.into(),
            ledger: Mutex::new(Ledger::new(Windows {
                min_buffer: config.stream_window,
                max_buffer: config.max_window(),
                credit: Credit::default(),
            })),
            offsets: Mutex::default(),
            jobs,
        });
        let mut task = Task {
            flow: Arc::clone(&flow),
            connection: connection.clone(),
            queue,
            out: None,
            batch: Vec::new(),
            outbox: Vec::new(),
            children: JoinSet::new(),
            timer: None,
            sent: 0,
            shrink: None,
            grants: Grants::default(),
            connection_window: 0,
            start: Instant::now(),
        };
        task.open();
        let task = tokio::spawn(cover(poll_fn(move |cx| task.poll(cx)))).abort_handle();
        Arc::new(Self { flow, task })
    }
}

struct Task {
    flow: Arc<Flow>,
    connection: Connection,
    queue: mpsc::UnboundedReceiver<Job>,
    /// Our flow stream, and the messages that quinn has not taken yet.
    out: Option<SendStream>,
    batch: Vec<u8>,
    /// The next batch, without its read offsets.
    outbox: Vec<u8>,
    /// The reader of the peer's flow stream, and spawned jobs.
    children: JoinSet<()>,
    /// The scheduler's next run, and the bytes that the connection had sent at its last.
    timer: Option<Pin<Box<Sleep>>>,
    sent: u64,
    /// Runs while a sending stream has a larger window, or either side has credit to settle.
    shrink: Option<Pin<Box<Sleep>>>,
    grants: Grants,
    connection_window: u64,
    start: Instant,
}

impl Task {
    fn open(&mut self) {
        match pin!(self.connection.open_uni()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(out)) => {
                let _ = out.set_priority(Priority::FlowStream as i32);
                self.out = Some(out);
            }
            _ => self.breach("the peer's stream limit does not allow a flow stream"),
        }
    }

    /// Never ends, because streams are still read after the connection has ended.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // First, because a flood of jobs uses up the budget that tokio's timer needs too.
        self.poll_timer(cx);
        self.poll_shrink(cx);
        while let Poll::Ready(Some(job)) = self.queue.poll_recv(cx) {
            match job {
                Job::Drain(stream) => stream.drain(),
                Job::Send(message) => message.encode(&mut self.outbox),
                Job::Flush => {}
                Job::RenewCredit => self.renew_credit(cx),
                Job::GiveCredit { settled, wanted } => self.give_credit(settled, wanted, cx),
                Job::Recalled => {
                    let report = self.flow.ledger().credit().on_recall();
                    self.send(report);
                }
                Job::Listen(stream) => {
                    let (flow, connection) = (Arc::clone(&self.flow), self.connection.clone());
                    self.children.spawn(cover(listen(flow, connection, stream)));
                }
                Job::Spawn(task) => self.spawn(task),
                Job::Watch(watcher) => self.spawn(watcher.run(self.connection.clone(), self.start)),
                Job::Schedule => {
                    self.sent = self.connection.stats().udp_tx.bytes;
                    self.timer = Some(Box::pin(sleep(SCHEDULE_INTERVAL)));
                    self.poll_timer(cx);
                }
                Job::Tune(id) => self.tune(id, cx),
                Job::Register(id, stream) => {
                    let grant = self.grants.insert(id, stream);
                    self.send(grant);
                }
                Job::Unregister(id) => self.grants.remove(id),
                Job::Request(id, extra) => {
                    let grant = self.grants.request(id, extra);
                    self.send(grant);
                }
                Job::Close(reason) => self.flow.closing.close(&self.connection, &reason),
            }
        }
        self.update_connection_window();
        self.flush(cx);
        Poll::Pending
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        while self.children.try_join_next().is_some() {}
        self.children.spawn(cover(task));
    }

    fn send(&mut self, messages: impl IntoIterator<Item = Message>) {
        messages.into_iter().for_each(|message| message.encode(&mut self.outbox));
    }

    fn tune(&mut self, id: u64, cx: &mut Context<'_>) {
        let cwnd = self.connection.stats().path.cwnd;
        let mut ledger = self.flow.ledger();
        let requests = [ledger.grow(id, cwnd), ledger.credit().retry(cwnd)];
        drop(ledger);
        self.send(requests.into_iter().flatten());
        self.shrink_later(cx);
    }

    fn renew_credit(&mut self, cx: &mut Context<'_>) {
        let cwnd = self.connection.stats().path.cwnd;
        let request = self.flow.ledger().credit().request(cwnd);
        self.send([request]);
        self.shrink_later(cx);
    }

    fn give_credit(&mut self, settled: u64, wanted: u64, cx: &mut Context<'_>) {
        let Some(terms) = self.flow.terms.get() else { return };
        let response = self.grants.give_credit(&terms.memory, settled, wanted);
        self.flow.credit_given.store(self.grants.credit_bytes(), Ordering::Relaxed);
        self.send(response);
        self.shrink_later(cx);
    }

    fn shrink_later(&mut self, cx: &mut Context<'_>) {
        if self.shrink.is_none() {
            self.shrink = Some(Box::pin(sleep(SHRINK_INTERVAL)));
            self.poll_shrink(cx);
        }
    }

    fn poll_shrink(&mut self, cx: &mut Context<'_>) {
        while self.shrink.as_mut().is_some_and(|timer| poll_sleep(timer.as_mut(), cx).is_ready()) {
            self.shrink = None;
            if self.connection.close_reason().is_some() {
                return self.grants.cancel_credit();
            }
            let cwnd = self.connection.stats().path.cwnd;
            let mut messages = Vec::new();
            let has_more = self.flow.ledger().shrink(cwnd, &mut messages);
            let has_given = self.grants.credit_bytes() > 0;
            if let Some(memory) = self.flow.memory()
                && has_given
                && memory.account.is_under_pressure()
            {
                log_decision!(
                    peer = %memory.address,
                    credit = self.grants.credit_bytes(),
                    state = format_args!("the node uses {} of {}", memory.account.used(), memory.account.total()),
                    "recalling credit, because a third of the memory is in use"
                );
                messages.push(Message::Recall);
            }
            self.send(messages);
            self.shrink = (has_more || has_given).then(|| Box::pin(sleep(SHRINK_INTERVAL)));
        }
    }

    fn update_connection_window(&mut self) {
        let Flow { streams, terms, .. } = &*self.flow;
        // Gossip, control and Raft may overdraw the credit.
        let base = streams.load(Ordering::Relaxed) * INITIAL_WINDOW + 3 * MIN_WINDOW;
        let window = self.grants.connection_window(base);
        // It only grows. quinn adds each increase to the peer's credit, but takes a decrease only out of later reads.
        if terms.get().is_some() && window > self.connection_window {
            self.connection_window = window;
            self.connection.set_receive_window(VarInt::try_from(window).unwrap_or(VarInt::MAX));
        }
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) {
        while self.timer.as_mut().is_some_and(|timer| poll_sleep(timer.as_mut(), cx).is_ready()) {
            let stats = self.connection.stats();
            let sent = stats.udp_tx.bytes - std::mem::replace(&mut self.sent, stats.udp_tx.bytes);
            let mut changed = Vec::new();
            let contended = self.flow.ledger().schedule(sent, stats.path.cwnd, &mut changed);
            changed.iter().for_each(|stream| stream.reprioritize());
            let again = contended && self.connection.close_reason().is_none();
            // A peer that has gone silent must not cost 200 wake-ups a second.
            let interval = if sent == 0 { 10 * SCHEDULE_INTERVAL } else { SCHEDULE_INTERVAL };
            self.timer = again.then(|| Box::pin(sleep(interval)));
        }
    }

    fn flush(&mut self, cx: &mut Context<'_>) {
        let max_outbox = MAX_OUTBOX + LEN * self.flow.streams.load(Ordering::Relaxed) as usize;
        while let Some(out) = &mut self.out {
            if self.batch.is_empty() {
                self.batch.append(&mut self.outbox);
                let offsets = std::mem::take(&mut *self.flow.offsets.lock());
                for (stream, offset) in offsets {
                    Message::Consumed { stream, offset }.encode(&mut self.batch);
                }
            }
            if self.batch.is_empty() {
                return;
            }
            match Pin::new(out).poll_write(cx, &self.batch) {
                Poll::Ready(Ok(written)) => drop(self.batch.drain(..written)),
                Poll::Pending if self.outbox.len() <= max_outbox => return,
                _ => {
                    self.batch.clear();
                    self.outbox.clear();
                    self.breach("the peer does not read the flow stream");
                }
            }
        }
    }

    fn breach(&self, what: &str) {
        self.flow.closing.close(&self.connection, &AssociationError::Protocol(what.into()));
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // As quinn does with its last handle, but before the peer sees the flow streams end.
        self.flow.closing.close(&self.connection, &AssociationError::ShuttingDown);
        // If the runtime is being dropped, streams may be in use on another. The close has queued each that waits for data.
        self.queue.close();
        while let Ok(job) = self.queue.try_recv() {
            if let Job::Drain(stream) = job {
                stream.drain();
            }
        }
        if let Some(error) = self.connection.close_reason() {
            self.flow.ledger().close(self.flow.closing.error(&error));
        }
    }
}

async fn listen(flow: Arc<Flow>, connection: Connection, mut stream: RecvStream) {
    let mut message = [0; LEN];
    while stream.read_exact(&mut message).await.is_ok() {
        match Message::decode(&message) {
            Some(Message::Request { stream, extra }) => flow.submit(Job::Request(stream, extra)),
            Some(Message::CreditRequest { settled, wanted }) => {
                flow.submit(Job::GiveCredit { settled, wanted });
            }
            Some(Message::Stopped { stream }) => {
                let stream = flow.ledger().stream(stream);
                if let Some(stream) = stream {
                    stream.expect_stop();
                }
            }
            Some(Message::Credit { wanted, limit }) => {
                let needs_credit = flow.ledger().on_credit(wanted, limit);
                if needs_credit {
                    flow.submit(Job::RenewCredit);
                }
            }
            Some(Message::Recall) => flow.submit(Job::Recalled),
            Some(Message::LargePackets { token }) => drop(flow.peer_token.set(token)),
            Some(message) => flow.ledger().receive(message),
            None => {}
        }
        coop::consume_budget().await;
    }
    // This has no effect if the connection has ended.
    flow.closing
        .close(&connection, &AssociationError::Protocol("the peer closed its flow stream".into()));
    let reason = flow.closing.error(&connection.closed().await);
    flow.ledger().close(reason);
}
