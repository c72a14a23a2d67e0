//! One test for each rule of the [`Throttle`].

use std::pin::pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::time::timeout;

use super::*;
use crate::admission::permits::{Pool, Sizes};
use crate::backend::{BidiError, SendHalf, Traffic};
use crate::messaging::rpc::call::response::{MIN_PIECES, send_response};
use crate::peer::Peer;
use crate::util::tasks::after;
use crate::wire::call::{put_copied, response};
use crate::{ClusterTransport, Config, InProcessNetwork};

const MIB: u64 = 1 << 20;
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// A method of a node with 256 MiB, whose last response to each of two callers had 4 MiB.
struct Method {
    _node: ClusterTransport,
    caller: Peer,
    other_caller: Peer,
    responses: Arc<Transfers>,
    unsent: watch::Sender<()>,
    name: Arc<str>,
}

/// A response that waits for its caller.
type Unsent = (Charge, [watch::Receiver<()>; 2]);

impl Method {
    fn new() -> Self {
        let config = Config::builder("test").total_memory(256 * MIB).build().unwrap();
        let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "a").unwrap();
        let [caller, other_caller] = ["b:1", "c:1"].map(|at| node.peer_at(at).unwrap());
        let (responses, unsent, name) = (Arc::default(), watch::Sender::default(), "read".into());
        for peer in [&caller, &other_caller] {
            peer.core.limits().incoming.calls_of("read").response_len.store(4 << 20, Relaxed);
        }
        Self { _node: node, caller, other_caller, responses, unsent, name }
    }

    fn throttle<'a>(&'a self, from: &'a Peer) -> Throttle<'a> {
        let Self { responses, unsent, name, .. } = self;
        let (limits, tier) = (from.core.limits(), Tier::OUTERMOST);
        Throttle { limits, responses, unsent, name, tier, time_left: TIME_LIMIT }
    }

    /// Leaves so many MiB of responses to the first caller unsent.
    fn leave_unsent(&self, mib: u64) -> Unsent {
        let of_name = self.caller.core.limits().incoming.calls_of(&self.name);
        let responses = of_name.responses(&self.caller.core.memory);
        (responses.holder.charge(mib * MIB), [self.unsent.subscribe(), responses.hold()])
    }

    /// The bytes that a call has reserved when its handler may start. `None` if it still waits after a second.
    async fn admit(&self, from: &Peer) -> Option<u64> {
        let admitted = self.throttle(from).admit(admission(from), None);
        let clearance = timeout(Duration::from_secs(1), admitted).await.ok()?.ok().unwrap();
        Some(clearance.memory.map_or(0, |memory| memory.bytes()))
    }
}

fn is_paused(throttle: Throttle<'_>) -> bool {
    throttle.backstop().is_some_and(|backstop| backstop.applies())
}

fn admission(from: &Peer) -> Admission<'_> {
    Admission { peer: &*from.core, method: "read", deadline: after(TIME_LIMIT), priority: None }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_reserved_below_a_third_of_the_total() {
    let method = Method::new();
    let _unsent = method.leave_unsent(80);
    assert_eq!(method.admit(&method.caller).await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn beyond_that_a_call_reserves_the_length_of_the_last_response() {
    let method = Method::new();
    let _unsent = method.leave_unsent(90);
    assert_eq!(method.admit(&method.caller).await, Some(4 * MIB));
}

#[tokio::test(start_paused = true)]
async fn a_small_response_halves_the_guess() {
    let method = Method::new();
    let _unsent = method.leave_unsent(90);
    method.throttle(&method.caller).lower_guess();
    assert_eq!(method.admit(&method.caller).await, Some(2 * MIB));
}

#[tokio::test(start_paused = true)]
async fn only_the_caller_with_unsent_responses_waits() {
    let method = Method::new();
    let _unsent = method.leave_unsent(200);
    assert_eq!(method.admit(&method.caller).await, None);
    assert_eq!(method.admit(&method.other_caller).await, Some(4 * MIB));
}

#[tokio::test(start_paused = true)]
async fn any_caller_waits_if_its_response_would_overfill_the_account() {
    let method = Method::new();
    let _unsent = method.leave_unsent(212);
    assert_eq!(method.admit(&method.other_caller).await, None);
}

#[tokio::test(start_paused = true)]
async fn no_call_waits_for_a_guess_once_the_method_has_nothing_unsent() {
    let method = Method::new();
    let (_still_in_use, responses) = method.leave_unsent(200);
    let sent = async {
        sleep(Duration::from_millis(500)).await;
        drop(responses);
    };
    assert_eq!(tokio::join!(biased; method.admit(&method.caller), sent).0, Some(0));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_too_long_is_shed_before_its_deadline() {
    let method = Method::new();
    let (_unsent, admission) = (method.leave_unsent(200), admission(&method.caller));
    let admitted = method.throttle(&method.caller).admit(admission, None).await;
    assert!(matches!(admitted, Err(Unanswered::Shed(Limit::TotalMemory))));
    assert!(Instant::now() < admission.deadline);
}

#[tokio::test(start_paused = true)]
async fn a_nearly_full_account_pauses_only_ordinary_handlers_with_unsent_responses() {
    let method = Method::new();
    let (ordinary, _fitting) = (method.throttle(&method.caller), method.leave_unsent(200));
    assert!(!is_paused(ordinary));
    let _more = method.leave_unsent(30);
    assert!(is_paused(ordinary));
    assert!(!is_paused(Throttle { tier: Tier::Reserved, ..ordinary }));
    assert!(!is_paused(method.throttle(&method.other_caller)));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_memory_counts_as_a_large_message() {
    let method = Method::new();
    let (unsent, throttle) = (method.leave_unsent(200), method.throttle(&method.caller));
    let admitted = throttle.admit(admission(&method.caller), None);
    let (admitted, ()) = tokio::join!(biased; admitted, async { drop(unsent) });
    assert!(admitted.ok().unwrap().transfer.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_call_in_the_queue_of_the_method_s_limit_holds_no_memory() {
    let (method, limit) = (Method::new(), MethodLimit::new(1));
    let (_unsent, throttle) = (method.leave_unsent(90), method.throttle(&method.caller));
    let _running = throttle.admit(admission(&method.caller), Some(&limit)).await;
    let used = method.caller.core.memory.account.used();
    let mut waiting = pin!(throttle.admit(admission(&method.caller), Some(&limit)));
    assert!(waiting.as_mut().now_or_never().is_none());
    assert_eq!(method.caller.core.memory.account.used(), used);
}

#[tokio::test(start_paused = true)]
async fn a_response_that_goes_on_without_a_turn_takes_one() {
    let method = Method::new();
    let mut transfer = method.throttle(&method.caller).transfer(after(TIME_LIMIT));
    transfer.len = 1000;
    let began = Instant::now();
    let missing = || 1000 - began.elapsed().as_millis() as usize / 100;
    let slow = sleep(Duration::from_secs(3)).map(Ok::<_, Infallible>);
    let Ok(()) = transfer.watch(missing, slow).await;
    assert!(transfer.needs_turn());
    claiming_turn(&transfer, sleep(REPORT_INTERVAL)).await;
    assert!(!transfer.needs_turn());
}

/// Counts its writes.
struct Writes(usize);

impl SendHalf for Writes {
    fn set_traffic(&mut self, _: Traffic) {}

    fn poll_capacity(&mut self, _: &mut Context<'_>) -> Poll<Result<usize, BidiError>> {
        Poll::Ready(Ok(usize::MAX))
    }

    fn poll_write(
        &mut self,
        _: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), BidiError>> {
        bytes.clear();
        self.0 += 1;
        Poll::Ready(Ok(()))
    }

    fn finish(&mut self) {}

    fn poll_done(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BidiError>> {
        Poll::Ready(Ok(()))
    }

    fn reset(&mut self, _: u64) {}
}

#[tokio::test(start_paused = true)]
async fn a_large_response_shows_its_progress_in_pieces_unless_it_is_raft_s() {
    let method = Method::new();
    let permit = Pool::new(Sizes::exactly(1)).acquire(Tier::OUTERMOST).await;
    let writes = async |tier| {
        let throttle = Throttle { tier, ..method.throttle(&method.caller) };
        let message = response(|buf| put_copied(&[0; 2 * CHUNK], buf)).unwrap();
        let held = throttle.reserve(message, &permit, Clearance::default(), after(TIME_LIMIT));
        let mut writes = Writes(0);
        send_response(&mut writes, held.await, None, &method.caller.core.node).await.unwrap();
        writes.0
    };
    assert!(writes(Tier::OUTERMOST).await >= MIN_PIECES);
    assert!(writes(Tier::Reserved).await < MIN_PIECES);
}
