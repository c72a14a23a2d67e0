//! Quorums, and the calls that go on after them.

use std::collections::HashMap;
use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::Instant;

use super::all::Gathered;
use super::call::{Answer, Attempt, Declaration, GroupCall, Terms};
use super::{Group, Incomplete, Responses, persist};
use crate::admission::backlog::{Backlog, Entry};
use crate::error::{CallError, Limit};
use crate::identity::Side;
use crate::node_state::decisions::log_decision;
use crate::typed::MethodError;
use crate::util::tasks::until;
use crate::wire::address::Address;

impl Group {
    /// Sends the request to each member once, and returns as soon as `needed` of them have responded. A stream that opens after the
    /// quorum is dropped, so upload to all replicas with [`each`](Self::each) instead.
    ///
    /// # Quorums that intersect
    /// A read sees an earlier write only if both go to the same members, and their quorums add up to more than those. So make the
    /// group from the configured nodes, dead ones included. In a group of live members, each side of a partition has its own
    /// [owners](Self::owners) of every key, and both sides reach their quorums.
    ///
    /// # Background calls
    /// The other calls go on until their deadline, so that a write still reaches the slower replicas.
    /// [`quorum_with`](Self::quorum_with) reports how they end, and a [shutdown](crate::ClusterTransport::shutdown) waits for them.
    ///
    /// A member's background calls may hold 32 MiB. Each call counts with its request and 4 KiB more, and reads count too. While
    /// they hold that much, the member gets a further request only if the quorum cannot be reached without it, and that call is
    /// cancelled when the quorum returns. Otherwise the member's error is [`Limit::QuorumBacklog`].
    ///
    /// # Errors
    /// [`Incomplete`] as soon as too many members have failed. The other calls go on then too. If the group is empty or has fewer
    /// than `needed` members, nothing is sent.
    #[doc(alias = "majority")]
    pub fn quorum<'a, D: Declaration>(
        &self,
        needed: usize,
        declaration: D,
        request: &'a D::Request,
    ) -> GroupCall<'a, Gathered<D>> {
        self.quorum_with(needed, declaration, request, |_, _| {})
    }

    /// Like [`quorum`](Self::quorum), but calls `report` with the result of each member that the return value leaves out: the
    /// members that failed before the quorum was reached, and those whose calls end in the background. Use it to repair a replica that
    /// has missed a write.
    ///
    /// `report` runs in a task of the node, and must not block. If you drop the call before it returns, all its requests are
    /// cancelled, and nothing is reported.
    ///
    /// ```
    /// # use cluster_quic::{Address, Method, group::Group, status::Status};
    /// # use tokio::sync::mpsc::UnboundedSender;
    /// const PUT: Method<(String, u64), (), Status> = Method::new("kv/put");
    ///
    /// async fn put(replicas: &Group, write: (String, u64), repairs: UnboundedSender<(Address, String)>) -> Result<(), Status> {
    ///     let key = write.0.clone();
    ///     let report = move |member, result: Result<(), _>| {
    ///         if result.is_err() {
    ///             let _ = repairs.send((member, key.clone()));
    ///         }
    ///     };
    ///     replicas.quorum_with(2, PUT, &write, report).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// Those of [`quorum`](Self::quorum).
    #[doc(alias("hinted_handoff", "repair"))]
    pub fn quorum_with<'a, D: Declaration>(
        &self,
        needed: usize,
        declaration: D,
        request: &'a D::Request,
        report: impl FnMut(Address, Answer<D>) + Send + 'static,
    ) -> GroupCall<'a, Gathered<D>> {
        GroupCall::new(self, declaration.describe().0, async move |mut terms| {
            terms.prioritize();
            let members = (terms.group.view)();
            let mut so_far = Incomplete::new(terms.name, members.len(), needed);
            if members.len() < needed.max(1) {
                return Err(so_far);
            }
            let backlogs = members.iter().filter_map(|member| {
                Some((Address::clone(&member.address), backlog(&terms, &member.address)?))
            });
            let (mut entries, mut full) = (HashMap::new(), HashMap::new());
            for (member, backlog) in backlogs {
                if backlog.is_full() {
                    full.insert(member.clone(), Arc::clone(&backlog));
                }
                entries.insert(member, backlog.add());
            }
            let (request, phase) =
                (Arc::new(declaration.encode(request)), watch::Sender::new(Phase::Open));
            let mut responses = Responses::start(&terms, &members, |member| {
                let call = persist::call(declaration, &terms, member, &request);
                match full.get(member) {
                    Some(backlog) => held(call, &terms, member, backlog, phase.subscribe()),
                    None => call,
                }
            });
            while so_far.responses.len() < needed && members.len() - so_far.missing.len() >= needed
            {
                if members.len() < needed + so_far.missing.len() + full.len() {
                    phase.send_replace(Phase::NeedsAll);
                }
                let Some((member, result)) = responses.recv().await else { break };
                full.remove(&member);
                if !is_interrupted(&result) {
                    entries.remove(&member);
                }
                so_far.add(member, result);
            }
            phase.send_replace(Phase::Decided);
            so_far.pending.extend(responses.pending().cloned());
            for member in &so_far.pending {
                entries.get_mut(member).into_iter().for_each(|entry| entry.detach(request.len()));
            }
            // The return value of a quorum that has failed names the errors so far.
            let failed = if so_far.responses.len() >= needed {
                std::mem::take(&mut so_far.missing)
            } else {
                // If one of them is this node's shutdown, its report need not count the other calls.
                if so_far.missing.iter().any(|(member, _)| entries.contains_key(member)) {
                    entries.clear();
                }
                Vec::new()
            };
            detach::<D>(&terms, responses, entries, failed, report);
            so_far.into_result()
        })
    }
}

/// What the calls to members with a full backlog wait for.
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Open,
    /// The other members are too few.
    NeedsAll,
    Decided,
}

fn backlog(terms: &Terms, member: &Address) -> Option<Arc<Backlog>> {
    Some(Arc::clone(&terms.group.transport.peer_or_self(member).ok()?.core.limits().backlog))
}

/// Makes `call` when its member's full `backlog` has capacity again, or for as long as the quorum needs it.
fn held<R: Send + 'static, E: Send + 'static>(
    call: Attempt<R, E>,
    terms: &Terms,
    member: &Address,
    backlog: &Arc<Backlog>,
    mut phase: watch::Receiver<Phase>,
) -> Attempt<R, E> {
    let (name, node, deadline) =
        (terms.name, Arc::clone(&terms.group.node), terms.attempts.deadline);
    let (member, backlog) = (member.clone(), Arc::clone(backlog));
    Box::pin(async move {
        log_decision!(
            peer = %member,
            method = name,
            state = backlog.describe(),
            "holding back a quorum's call, which is shed unless the quorum needs it"
        );
        let next = async {
            tokio::select! {
                biased;
                phase = phase.wait_for(|phase| *phase != Phase::Open) => phase.map_or(Phase::Decided, |phase| *phase),
                () = backlog.has_capacity() => Phase::Open,
            }
        };
        let next = until(Some(deadline), pin!(next)).await;
        let (error, limit) = match next.unwrap_or(Phase::Decided) {
            Phase::Open => return call.await,
            Phase::NeedsAll => tokio::select! {
                biased;
                result = call => return result,
                _ = phase.wait_for(|phase| *phase == Phase::Decided) => (CallError::Cancelled, None),
            },
            Phase::Decided => (CallError::TooMany, Some(Limit::QuorumBacklog)),
        };
        if backlog.is_news() && node.may_log(Instant::now().into_std()) {
            tracing::warn!(peer = %member, name, "a member misses requests of quorums, because it is too far behind");
        }
        Err(MethodError::new(name, error, limit, Some(&node), Some(&member)))
    })
}

fn is_interrupted<R, E>(result: &Result<R, MethodError<E>>) -> bool {
    matches!(result, Err(MethodError::Call { shutting_down: Some(Side::Us), .. }))
}

/// Lets the calls in flight go on as their members' backlog. Reports their results, and those that have `failed` already.
fn detach<D: Declaration>(
    terms: &Terms,
    responses: Responses<D::Response, D::Error>,
    mut entries: HashMap<Address, Entry>,
    failed: Vec<(Address, MethodError<D::Error>)>,
    mut report: impl FnMut(Address, Answer<D>) + Send + 'static,
) {
    if responses.pending().next().is_none() && failed.is_empty() {
        return;
    }
    failed.iter().filter_map(|(member, _)| entries.remove(member)).for_each(Entry::interrupt);
    let failed = stream::iter(failed).map(|(member, error)| (member, Err(error)));
    terms.group.node.application.spawn(failed.chain(responses).for_each(
        move |(member, result)| {
            let (entry, is_interrupted) = (entries.remove(&member), is_interrupted(&result));
            // A panic must not cancel the other calls.
            let _ = catch_unwind(AssertUnwindSafe(|| report(member, result)));
            entry.filter(|_| is_interrupted).into_iter().for_each(Entry::interrupt);
            ready(())
        },
    ));
}
