//! Quorums, and the calls that go on after them.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::SetOnce;
use tokio::time::Instant;

use super::all::Gathered;
use super::call::{Answer, Attempt, Declaration, Encoded, GroupCall, Terms};
use super::{Group, Incomplete, Responses};
use crate::error::{CallError, Limit};
use crate::identity::Side;
use crate::peer::backlog::Backlog;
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
    /// While a member's background calls hold 32 MiB, further requests of quorums wait for that to drop. If the quorum is decided
    /// first, the member does not get the request, and its error is [`Limit::QuorumBacklog`].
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
            let (request, decided) = (declaration.encode(request), Arc::new(SetOnce::new()));
            let attempt = |member: &_| attempt(&terms, declaration, member, &request, &decided);
            let mut responses = Responses::start(&terms, &members, attempt);
            while so_far.responses.len() < needed
                && members.len() - so_far.missing.len() >= needed
                && let Some((member, result)) = responses.recv().await
            {
                so_far.add(member, result);
            }
            let _ = decided.set(());
            so_far.pending.extend(responses.pending().cloned());
            let is_reached = so_far.responses.len() >= needed;
            let failed = if is_reached { std::mem::take(&mut so_far.missing) } else { Vec::new() };
            detach::<D>(&terms, responses, request.len(), failed, report);
            so_far.into_result()
        })
    }
}

fn backlog(terms: &Terms, member: &Address) -> Option<Arc<Backlog>> {
    Some(Arc::clone(&terms.group.transport.peer_or_self(member).ok()?.0.limits().backlog))
}

/// A call that waits while its member's backlog is full, but only until the quorum is `decided`.
fn attempt<D: Declaration>(
    terms: &Terms,
    declaration: D,
    member: &Address,
    request: &Encoded,
    decided: &Arc<SetOnce<()>>,
) -> Attempt<D> {
    let call = declaration.attempt(terms, member, request);
    let Some(backlog) = backlog(terms, member).filter(|backlog| backlog.is_full()) else {
        return call;
    };
    let (limit, node) = (Some(Limit::QuorumBacklog), &terms.group.node);
    let error = MethodError::new(terms.name, CallError::TooMany, limit, Some(node), Some(member));
    let (deadline, decided) = (terms.attempts.deadline, Arc::clone(decided));
    let (name, node, member) = (terms.name, Arc::clone(node), member.clone());
    Box::pin(async move {
        let has_capacity = pin!(async {
            tokio::select! {
                biased;
                _ = decided.wait() => false,
                () = backlog.has_capacity() => true,
            }
        });
        if until(Some(deadline), has_capacity).await == Some(true) {
            return call.await;
        }
        if backlog.is_news() && node.may_log(Instant::now().into_std()) {
            tracing::warn!(peer = %member, name, "a member misses requests of quorums, because it is too far behind");
        }
        Err(error)
    })
}

/// Lets the calls in flight go on as their members' backlog. Reports their results, and those that have `failed` already.
fn detach<D: Declaration>(
    terms: &Terms,
    mut responses: Responses<D::Response, D::Error>,
    request_len: usize,
    failed: Vec<(Address, MethodError<D::Error>)>,
    mut report: impl FnMut(Address, Answer<D>) + Send + 'static,
) {
    let entry =
        |member: &Address| (member.clone(), backlog(terms, member).map(|b| b.add(request_len)));
    let mut entries: HashMap<_, _> = responses.pending().map(entry).collect();
    if entries.is_empty() && failed.is_empty() {
        return;
    }
    // A panic must not cancel the other calls.
    let mut report = move |member, result| {
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| report(member, result)));
    };
    terms.group.node.application.spawn(async move {
        failed.into_iter().for_each(|(member, error)| report(member, Err(error)));
        while let Some((member, result)) = responses.recv().await {
            let entry = entries.remove(&member).flatten();
            let is_interrupted =
                matches!(result, Err(MethodError::Call { shutting_down: Some(Side::Us), .. }));
            report(member, result);
            if let Some(entry) = entry.filter(|_| is_interrupted) {
                entry.interrupt();
            }
        }
    });
}
