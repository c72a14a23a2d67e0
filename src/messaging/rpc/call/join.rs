//! A shortcut for the calls that need not wait for anything before they join an open batch.
//!
//! The batch's task keeps their deadlines and frees their permits. So they need no future, timer or watchdog of their own.

use std::sync::atomic::Ordering;

use tokio::runtime::Handle;
use tokio::time::Instant;

use super::FailFast;
use super::attempt::{cost, stamp};
use super::client::Options;
use crate::admission::calls::CallsOfName;
use crate::admission::held::Held;
use crate::config::Runtime;
use crate::payload::context::CallContext;
use crate::peer::PeerCore;
use crate::peer::batches::{Terms, Ticket};
use crate::peer::status::Choice;
use crate::wire::bidi::Tier;
use crate::wire::message::Message;

/// Takes `request` only if it succeeds. That already has the values of its `context`.
pub(super) fn try_join(
    peer: &PeerCore,
    request: &mut Message,
    context: &CallContext,
    of_name: &CallsOfName,
    tier: Tier,
    Options { fail_fast, typed, .. }: Options,
) -> Option<Ticket> {
    let batch = peer.batches.newest()?;
    let (outgoing, cost) = (&peer.limits().outgoing, cost(request, of_name, tier)?);
    // On another runtime, the deadline would not hold while the node's is blocked. An isolated one never is.
    let is_at_home = peer.node.config.runtime == Runtime::Isolated
        || Handle::try_current().is_ok_and(|own| own.id() == peer.node.runtime.id());
    let may_fail_fast = match fail_fast {
        FailFast::Never => false,
        FailFast::UntilSent => peer.why_unreachable(Choice::AnyMember).is_some(),
        FailFast::Always => true,
    };
    if !is_at_home
        || may_fail_fast
        || !peer.is_ready(&batch.link)
        || batch.link.call_limit(&outgoing.permits).is_some()
    {
        return None;
    }
    let deadline = context.deadline()?;
    batch.join(cost, || {
        let permit = outgoing.permits.try_admit(tier, of_name.id)?;
        let tier = if permit.is_spare() { Tier::Spare } else { tier };
        outgoing.count.fetch_add(1, Ordering::Relaxed);
        stamp(request, tier, &permit, Instant::now(), deadline);
        Some((
            Held::small(std::mem::take(request), Some(&permit)),
            Terms {
                permit,
                tier,
                typed,
                is_across_runtimes: peer.node.is_across_runtimes(),
                deadline,
            },
        ))
    })
}
