//! A call to any member: makes the attempts that the [`Balancer`] chooses and the [`Retries`] allow.

use std::any::Any;
use std::future::pending;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::unconstrained;
use tokio::time::Instant;

use super::call::{Attempt, Declaration, GroupCall, Terms};
use super::{Group, Member};
use crate::error::{AssociationError, CallError};
use crate::messaging::rpc::call::{Attempts, FailFast};
use crate::peer::PeerCore;
use crate::peer::status::Choice;
use crate::typed::balancer::{Balancer, Outcome};
use crate::typed::open_stream::OpenStream;
use crate::typed::retry::{Cause, Retries};
use crate::typed::status::Status;
use crate::typed::{MethodError, Repeat};
use crate::util::standby::time::wait_until;
use crate::util::tasks::{after, has_passed};
use crate::wire::address::Address;

/// A call tries so many members between two pauses, so a wrong name does not reach each member of a large group.
const MAX_TRIED: usize = 8;

/// The balancer compares so many members, so that a call to a large group takes no longer to start.
const MAX_CANDIDATES: usize = 16;

/// Twice the time after which a dial without a response makes a member unreachable.
const SHORT_DEADLINE: Duration = Duration::from_secs(2);

impl Group {
    /// Sends the request to one reachable member: the one with the fewest calls and streams in flight, unless that member is much
    /// slower than the others or returns far more errors.
    ///
    /// | the member | the request goes to another member |
    /// |---|---|
    /// | is unreachable before it is sent, is shutting down, or has no such handler | yes |
    /// | sheds it with `TooMany` | within the budget |
    /// | crashes or becomes unreachable after it was sent | if the method is [idempotent](crate::Method::idempotent), twice at most |
    /// | returns a [`Status`] with the code `Unavailable` | if the method is idempotent, within the budget |
    /// | is slower than 95 % of the recent calls | if the method is [hedged](crate::Method::hedged), within the budget |
    /// | refuses it in an interceptor, or returns any other error | no |
    ///
    /// So a request that is not idempotent is handled at most once. The *budget* is a fifth of the declaration's responses, and it is
    /// emptied when two members shed the same request, so retries cannot multiply an overload. If only an absent member could take the
    /// request, the call waits for it until its deadline.
    ///
    /// A member that the group avoids still gets an occasional call, so the group notices a recovery.
    ///
    /// # Errors
    /// [`CallError::NoMembers`] if the group is empty, or else the last attempt's error. It
    /// [`is_unhandled`](MethodError::is_unhandled) only if no attempt was handled.
    #[doc(alias("retry", "failover"))]
    pub fn any<'a, D: Declaration>(
        &self,
        declaration: D,
        request: &'a D::Request,
    ) -> GroupCall<'a, Result<D::Response, MethodError<D::Error>>> {
        let (name, repeat) = declaration.describe();
        GroupCall::new(self, name, async move |terms| {
            let request = declaration.encode(request);
            run(terms, repeat, |terms, to| declaration.attempt(terms, to, &request), D::track).await
        })
    }

    /// Like [`any`](Self::any), for a request that no declaration describes and that is not idempotent. If it opens a stream, it has
    /// a `track`, as a [`Declaration`] does.
    #[cfg(feature = "tonic")]
    pub(crate) fn any_with<'a, R: Send + 'static, E: Send + 'static>(
        &self,
        name: &'static str,
        track: Option<fn(&mut R, OpenStream)>,
        attempt: impl Fn(&crate::transport::WeakTransport, &Address, Attempts) -> Attempt<R, E>
        + Send
        + Sync
        + 'a,
    ) -> GroupCall<'a, Result<R, MethodError<E>>> {
        let repeat = track.is_none().then_some(Repeat::Never);
        let attempt =
            move |terms: &Terms, to: &_| attempt(&terms.group.transport, to, terms.attempts);
        GroupCall::new(self, name, move |terms| {
            run(terms, repeat, attempt, track.unwrap_or(|_, _| {}))
        })
    }
}

/// `repeat` is `None` if the request opens a stream.
async fn run<R, E: 'static>(
    mut terms: Terms,
    repeat: Option<Repeat>,
    attempt: impl Fn(&Terms, &Address) -> Attempt<R, E>,
    track: fn(&mut R, OpenStream),
) -> Result<R, MethodError<E>> {
    // The call waits for whichever member returns first, so no attempt waits for its own.
    if terms.attempts.fail_fast == FailFast::Never {
        terms.attempts.fail_fast = FailFast::UntilSent;
    }
    terms.attempts.choice = Choice::AnyMember;
    let mut call = AnyCall {
        terms: &terms,
        is_stream: repeat.is_none(),
        retries: Retries::new(repeat.is_some_and(|repeat| repeat != Repeat::Never)),
        in_flight: Vec::new(),
        tried: Vec::new(),
        error: None,
    };
    let mut attempts = FuturesUnordered::new();
    // When to try all members again, after none was left.
    let mut resume_at = None;
    let mut hedge_at = (repeat == Some(Repeat::Hedged)).then(|| {
        let time_left = terms.attempts.deadline.saturating_duration_since(Instant::now());
        after(terms.balancer(|balancer| balancer.hedge_delay(time_left)))
    });
    let (mut is_due, mut has_choice) = (true, true);
    loop {
        let may_start = call.retries.may_start(attempts.len());
        if std::mem::take(&mut is_due) && may_start {
            match call.choose() {
                Some(member) => {
                    let attempt = attempt(&terms, &member.address);
                    attempts.push(attempt.map(move |answer| (member.id, answer)));
                    has_choice = true;
                    continue;
                }
                None => {
                    resume_at = call.pause();
                    has_choice = resume_at.is_some();
                }
            }
        }
        if attempts.is_empty() && (resume_at.is_none() || !may_start) {
            return Err(call.error.take().unwrap_or_else(|| terms.error(CallError::Expired, None)));
        }
        let may_add = may_start && has_choice && resume_at.is_none();
        tokio::select! {
                    biased;
                    Some((member, answer)) = attempts.next() => {
                        if let Some(mut answer) = call.on_answer(member, answer) {
                            if let (Ok(stream), true) = (&mut answer, call.is_stream) {
                                let balancers = terms.group.balancers.clone();
        track(stream, OpenStream::new(balancers, terms.name, member));
                            }
                            return answer;
                        }
                        is_due = attempts.is_empty() && resume_at.is_none();
                    }
                    () = wait_until(resume_at) => {
                        call.tried = call.in_flight.iter().map(|(member, _)| member.id).collect();
                        (resume_at, is_due) = (None, true);
                    }
                    // The attempts in flight go on, because their members may only be paused.
                    () = all_unreachable(&terms, &call.in_flight), if may_add => is_due = true,
                    () = wait_until(hedge_at), if may_add => {
                        let now = Instant::now().into_std();
                        (hedge_at, is_due) = (None, terms.balancer(|balancer| balancer.budget.withdraw(now)));
                    }
                }
    }
}

struct AnyCall<'a, E> {
    terms: &'a Terms,
    is_stream: bool,
    retries: Retries,
    /// With the start of each attempt, the oldest first.
    in_flight: Vec<(Member, Instant)>,
    /// Since the last pause.
    tried: Vec<u64>,
    /// What the call returns if it ends now.
    error: Option<MethodError<E>>,
}

impl<E: 'static> AnyCall<'_, E> {
    /// Begins an attempt, unless no member is left.
    fn choose(&mut self) -> Option<Member> {
        let Terms { group, attempts: Attempts { deadline, fail_fast, .. }, .. } = self.terms;
        let view = (group.view)();
        if view.is_empty() && self.error.is_none() {
            self.error = Some(self.terms.error(CallError::NoMembers, None));
            self.retries.cancel();
        }
        if self.tried.len() >= MAX_TRIED || has_passed(Some(*deadline)) {
            return None;
        }
        let mut candidates = self.draw(&view, PeerCore::why_last_unreachable);
        if candidates.is_empty() && *fail_fast == FailFast::Always {
            // The call does not wait for the dials that have just begun, so it makes one itself if the news is old.
            candidates = self.draw(&view, |peer| peer.why_unreachable(Choice::AnyMember));
        }
        self.terms.prefer_connected(&mut candidates);
        let ids = Vec::from_iter(candidates.iter().map(|member| member.id));
        let is_first = self.tried.is_empty();
        let now = Instant::now();
        let chosen =
            self.terms.balancer(|balancer| balancer.begin(&ids, is_first, now.into_std()))?;
        let member = candidates[chosen].clone();
        self.tried.push(member.id);
        self.in_flight.push((member.clone(), now));
        Some(member)
    }

    /// Draws reachable members that the call has not tried, in random order.
    fn draw<'v>(
        &mut self,
        view: &'v [Member],
        why_unreachable: fn(&PeerCore) -> Option<AssociationError>,
    ) -> Vec<&'v Member> {
        let Group { transport, node, .. } = &self.terms.group;
        let mut left: Vec<_> = view.iter().filter(|m| !self.tried.contains(&m.id)).collect();
        let (mut random, mut drawn, mut absent) = (node.random(), Vec::new(), None);
        while drawn.len() < MAX_CANDIDATES && !left.is_empty() {
            let member = left.swap_remove((random.next_u64() % left.len() as u64) as usize);
            match transport.peer_or_self(&member.address).map(|peer| why_unreachable(&peer.core)) {
                Ok(None) => drawn.push(member),
                Ok(Some(reason)) => {
                    absent = Some((CallError::Unreachable { reason, sent: false }, member));
                }
                Err(error) => absent = Some((error.into(), member)),
            }
        }
        if let Some((error, member)) = absent {
            self.retries.on_absent();
            if drawn.is_empty() && self.error.is_none() {
                self.error = Some(self.terms.error(error, Some(&member.address)));
            }
        }
        drawn
    }

    /// No member is left. Returns when to try them all again.
    fn pause(&mut self) -> Option<Instant> {
        let Terms { group, attempts: Attempts { deadline, fail_fast, .. }, .. } = self.terms;
        let has_grace = |member: &Member| {
            let peer = group.transport.peer_or_self(&member.address);
            peer.is_ok_and(|peer| peer.core.grace_end(Choice::OnlyThisPeer).is_some())
        };
        let may_wait = *fail_fast != FailFast::Always || (group.view)().iter().any(has_grace);
        let waits = may_wait && group.node.is_running();
        let pause = self
            .retries
            .pause(self.in_flight.len())
            .filter(|_| waits && !has_passed(Some(*deadline)))?;
        Some(after(pause).min(*deadline))
    }

    /// Ends an attempt. Returns its answer if that ends the call.
    fn on_answer<R>(
        &mut self,
        member: u64,
        answer: Result<R, MethodError<E>>,
    ) -> Option<Result<R, MethodError<E>>> {
        let position = self.in_flight.iter().position(|(other, _)| other.id == member)?;
        let success = if self.is_stream { Outcome::Opened } else { Outcome::Succeeded };
        self.end(position, answer.as_ref().err().map_or(success, outcome));
        let (cause, error) = match answer {
            Err(error)
                if error.may_succeed_elsewhere()
                    || !matches!(error, MethodError::Application(_)) =>
            {
                (Cause::of(&error), error)
            }
            response => {
                (0..position).for_each(|_| self.end(0, Outcome::Overtaken));
                return Some(response);
            }
        };
        let now = Instant::now().into_std();
        self.terms.balancer(|balancer| self.retries.on_failure(cause, &mut balancer.budget, now));
        // A later error must not hide that an earlier attempt may have been handled.
        if !error.is_unhandled() || self.error.as_ref().is_none_or(MethodError::is_unhandled) {
            self.error = Some(error);
        }
        None
    }
}

impl<E> AnyCall<'_, E> {
    fn end(&mut self, position: usize, outcome: Outcome) {
        let (member, began) = self.in_flight.remove(position);
        // The latency of a stream's opening does not count, or the nearest member would get all that it has permits for.
        let now = Instant::now();
        let took = (!self.is_stream).then(|| now - began);
        self.terms.balancer(|balancer| balancer.end(member.id, outcome, took, now.into_std()));
    }
}

impl<E> Drop for AnyCall<'_, E> {
    fn drop(&mut self) {
        (0..self.in_flight.len()).for_each(|_| self.end(0, Outcome::Cancelled));
    }
}

/// What an error says about the member.
fn outcome<E: 'static>(error: &MethodError<E>) -> Outcome {
    let MethodError::Application(error) = error else { return Outcome::Failed };
    Outcome::of_handler_error(<dyn Any>::downcast_ref::<Status>(error))
}

impl Terms {
    /// With too little time to find out that a member is dead, keeps only the connected ones, if there are any. Dials the others for
    /// later calls.
    fn prefer_connected(&self, candidates: &mut Vec<&Member>) {
        let is_connected = |member: &&Member| {
            let peer = self.group.transport.peer_or_self(&member.address);
            peer.is_ok_and(|peer| unconstrained(peer.connect()).now_or_never().is_some())
        };
        if candidates.len() > 1 && self.attempts.deadline < after(SHORT_DEADLINE) {
            let connected = Vec::from_iter(candidates.iter().copied().filter(is_connected));
            if !connected.is_empty() {
                *candidates = connected;
            }
        }
    }

    pub(super) fn balancer<T>(&self, work: impl FnOnce(&mut Balancer) -> T) -> T {
        work(self.group.balancers.lock().entry(self.name).or_default())
    }
}

async fn all_unreachable(terms: &Terms, in_flight: &[(Member, Instant)]) {
    for (member, _) in in_flight {
        match terms.group.transport.peer_or_self(&member.address) {
            Ok(peer) => drop(peer.core.unreachable(true, Choice::AnyMember).await),
            Err(_) => pending().await,
        }
    }
}
