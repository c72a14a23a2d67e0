//! What each fault may do, to which members, and for how long. The figures are for default settings.
//!
//! | fault | delays operations | may end the connection |
//! |---|---|---|
//! | pause below `idle_timeout` | while it lasts | no |
//! | flow outage of any length | by 3 s | no |
//! | partition below `idle_timeout` less `keep_alive` | until 3 s after it | no |
//! | longer pause or partition | until 10 s after it | yes |
//! | restart, new IP address | until 3 s after it | yes |
//! | restart during a DNS outage | until 10 s after the outage | yes |
//! | UDP outage between members with TCP | by 5 s | yes, and the return to UDP replaces it |
//! | loss | by 1 s | no |
//! | renewal | no | replaces it, and breaks nothing |
//! | busy cores, DNS outage | no | no |
//!
//! Members with TCP cannot tell a partition or a member that starts from a UDP outage, so these may also move them to TCP.
//!
//! With `atomr::Cluster`, a pause or partition that outlasts the lease removes its members. From then on, that counts as their restart.
//! Only such a member and a killed one may be quarantined.
//!
//! A starved host gets no allowance. Only the stalls that a process has measured count, for as long as they lasted.

use super::ledger::Handled;
use super::{Applied, History};
use crate::MEMBERS;
use crate::engine::Lease;
use crate::journal::{Entry, Seconds, Span};
use crate::operation::{Kind, Operation};
use crate::schedule::{Fault, WITH_TCP};

const IDLE_TIMEOUT: Seconds = 10.0;
const KEEP_ALIVE: Seconds = 2.0;
const RETENTION: Seconds = 60.0;
/// The failure detector's least limit is 0.5 s. A stall is measured up to a tick short.
const ALARMING_STALL: Seconds = 0.4;

/// What any operation may take without an excuse. The next two limits include it.
const PROMPT: Seconds = 1.0;
/// From a usable path until operations in flight are answered, or fail.
const RECOVERY: Seconds = 3.0;
/// From the end of any fault until there is one cluster.
const HEALING: Seconds = 10.0;

/// From a UDP outage until traffic flows over TCP.
const FALLBACK: Seconds = 5.0;
/// From its end until UDP is in use again.
const RETURN: Seconds = 60.0;

/// Bytes per second that an unoptimized build moves at least.
const RATE: f64 = 8e6;
/// Smaller calls do not wait for the capacity of larger ones.
const LARGE: usize = 64 * 1024;

type Pair = (usize, usize);

/// When a fault may have each effect on the pairs that it affects.
#[derive(Clone)]
struct Effects {
    fault: Fault,
    delays: Option<Span>,
    breaks: Option<Span>,
    replaces: Option<Span>,
    loses_tells: Option<Span>,
    splits_cluster: Option<Span>,
    delays_join: Option<Span>,
    loses_packets: Option<Span>,
    quarantines: Option<Span>,
}

impl Effects {
    fn none(fault: Fault) -> Self {
        Self {
            fault,
            delays: None,
            breaks: None,
            replaces: None,
            loses_tells: None,
            splits_cluster: None,
            delays_join: None,
            loses_packets: None,
            quarantines: None,
        }
    }
}

pub(super) struct Excuses {
    effects: Vec<Effects>,
    /// When a member may not have heard the majority.
    isolations: Vec<(Fault, Span)>,
    /// By member, in order.
    stalls: [Vec<Span>; MEMBERS],
    /// Who moved how many bytes, in large messages.
    transfers: Vec<(Pair, Span, usize)>,
}

fn overlap(a: &Span, b: &Span) -> bool {
    a.start <= b.end && b.start <= a.end
}

/// How much of `span` the `parts` cover.
fn covered(span: &Span, parts: impl Iterator<Item = Span>) -> Seconds {
    let mut parts: Vec<_> = parts.filter(|part| overlap(part, span)).collect();
    parts.sort_by(|a, b| a.start.total_cmp(&b.start));
    let (mut sum, mut reached) = (0.0, span.start);
    for part in parts {
        let end = part.end.min(span.end);
        sum += (end - part.start.max(reached)).max(0.0);
        reached = reached.max(end);
    }
    sum
}

impl Excuses {
    pub(super) fn new(history: &History, handled: &Handled) -> Self {
        let mut this = Self {
            effects: Vec::new(),
            isolations: Vec::new(),
            stalls: Default::default(),
            transfers: Vec::new(),
        };
        let mut faults = history.faults.clone();
        for process in &history.processes {
            let member = process.life.member;
            for (at, entry) in &process.entries {
                match *entry {
                    Entry::Stalled(lasted) => {
                        let (fault, span) = (Fault::Pause(member), at - lasted..*at);
                        this.stalls[member].push(span.clone());
                        // The host has paused the process, or has made a pause longer.
                        if lasted > PROMPT {
                            faults.push(Applied { fault, applied: span.start, span });
                        }
                    }
                    Entry::Operation(Operation { id, to, began, bytes, .. }) if bytes > LARGE => {
                        // A tell is accepted long before it has arrived.
                        let end =
                            handled.get(&(id, to)).map_or(*at, |(handled, _)| handled.max(*at));
                        this.transfers.push(((member, to), began..end, bytes));
                    }
                    _ => {}
                }
            }
        }
        for process in &history.processes {
            let Some((learnt, _)) = process.removal() else { continue };
            let others = history.processes.iter().filter_map(|other| other.removal_of(process));
            // A node quarantines before it publishes the removal.
            let start = others.fold(learnt, f64::min) - PROMPT;
            let end = history.successor(process).map_or(learnt, |next| next.span().start);
            let fault = Fault::Restart { member: process.life.member, kill: true, new_ip: false };
            faults.push(Applied { fault, applied: start, span: start..end });
        }
        for Applied { fault, span, .. } in &faults {
            let recovery = if matches!(fault, Fault::Pause(_)) { PROMPT } else { RECOVERY };
            this.isolations.push((*fault, span.start..span.end + recovery));
        }
        this.effects = faults.iter().map(|fault| this.effects_of(fault, history)).collect();
        for Applied { fault, span, .. } in &history.faults {
            let breaks = match fault {
                _ if !fault.affects(WITH_TCP.into()) => continue,
                Fault::Partition(_) if span.end - span.start >= PROMPT * 2.0 => true,
                Fault::Start | Fault::Restart { .. } | Fault::NewIp(_) => false,
                _ => continue,
            };
            let fault = Fault::UdpOutage { both_ways: true };
            this.effects.push(Effects {
                breaks: breaks.then_some(span.start..span.end + RECOVERY),
                replaces: Some(span.start..span.end + RETURN),
                ..Effects::none(fault)
            });
        }
        this
    }

    fn effects_of(&self, Applied { fault, span, applied }: &Applied, history: &History) -> Effects {
        let (fault, Span { start, end }) = (*fault, span.clone());
        let all: Vec<_> = (0..MEMBERS).collect();
        // From the fault's start until the members have had `time` to run since `from`.
        let until = |from: Seconds, time: Seconds| {
            let stalled = all.iter().map(|member| self.stalled(&[*member], &(from..from + time)));
            Some(start..from + time + stalled.fold(0.0, f64::max))
        };
        let none = Effects::none(fault);
        let outage = |end, recovery| Effects {
            delays: until(end, recovery - PROMPT),
            splits_cluster: until(end, HEALING),
            ..none.clone()
        };
        let disconnect = |end, recovery| Effects {
            breaks: until(end, recovery),
            replaces: until(end, recovery),
            ..outage(end, recovery)
        };
        let silence = |limit: Seconds, recovery| {
            // The stall that a pause itself causes is recorded up to a tick after it.
            let lasted = until(end + 0.1, 0.5).unwrap().end - 0.6 - start;
            if lasted < limit {
                return outage(end, recovery);
            }
            let loses_tells = until(end, HEALING).filter(|_| lasted + HEALING >= RETENTION);
            Effects { loses_tells, ..disconnect(end, HEALING) }
        };
        match fault {
            Fault::Start => Effects { replaces: until(end, RECOVERY), ..outage(end, RECOVERY) },
            Fault::Stop(_) => Effects {
                loses_tells: Some(start..f64::MAX),
                ..disconnect(f64::from(u32::MAX), RECOVERY)
            },
            Fault::Restart { member, kill, new_ip } => {
                let is_outage = |other: &&Applied| {
                    other.fault == Fault::DnsOutage && overlap(&other.span, span)
                };
                let effects = match history.faults.iter().find(is_outage) {
                    Some(outage) => disconnect(outage.span.end, HEALING),
                    None => disconnect(end, RECOVERY),
                };
                let quarantines =
                    effects.breaks.clone().filter(|_| kill && history.lease().is_some());
                // An oldest member that comes back on another IP address keeps its lease.
                let mut killed =
                    history.running_at(start).filter(|it| kill && it.life.member == member);
                let was_oldest = killed
                    .any(|it| it.entries.iter().any(|(_, it)| matches!(it, Entry::Oldest { .. })));
                let lease = history.lease().filter(|_| new_ip && was_oldest);
                let delays_join = lease.and_then(|lease| until(*applied, lease.removal()));
                let splits =
                    [effects.splits_cluster.clone(), delays_join.clone()].into_iter().flatten();
                let splits_cluster = splits.max_by(|a, b| a.end.total_cmp(&b.end));
                Effects {
                    loses_tells: effects.breaks.clone(),
                    quarantines,
                    delays_join,
                    splits_cluster,
                    ..effects
                }
            }
            Fault::NewIp(_) => disconnect(*applied, RECOVERY),
            Fault::Pause(_) => silence(IDLE_TIMEOUT, PROMPT),
            Fault::Partition(_) => silence(IDLE_TIMEOUT - KEEP_ALIVE, RECOVERY),
            Fault::FlowOutage { .. } => {
                Effects { delays: until(*applied, RECOVERY - PROMPT), ..none }
            }
            Fault::UdpOutage { .. } => {
                Effects { replaces: until(end, RETURN), ..disconnect(*applied, FALLBACK) }
            }
            // Beside another fault it lasts as long as that, which may delay the new connections.
            Fault::Renewal(_) => Effects { replaces: until(end, RECOVERY), ..none },
            Fault::Loss { .. } => Effects { loses_packets: Some(span.clone()), ..none },
            Fault::BusyCores
            | Fault::DnsOutage
            | Fault::Overload { .. }
            | Fault::Clients { .. } => none,
        }
    }

    fn spans(
        &self,
        pair: Pair,
        effect: fn(&Effects) -> &Option<Span>,
    ) -> impl Iterator<Item = Span> {
        let effects = self.effects.iter().filter(move |effects| effects.fault.affects(pair));
        effects.filter_map(move |effects| effect(effects).clone())
    }

    fn stalls(&self, members: &[usize], span: &Span) -> impl Iterator<Item = Span> {
        members.iter().flat_map(move |member| {
            let stalls = &self.stalls[*member];
            let stalls = &stalls[stalls.partition_point(|stall| stall.end < span.start)..];
            stalls.iter().take_while(move |stall| stall.start <= span.end).cloned()
        })
    }

    /// For how much of `span` one of these members did not run.
    pub(super) fn stalled(&self, members: &[usize], span: &Span) -> Seconds {
        covered(span, self.stalls(members, span))
    }

    /// Whether an operation of `member` took longer than its size, the faults and the stalls explain.
    pub(super) fn is_slow(&self, member: usize, operation: &Operation, span: &Span) -> bool {
        let beyond = span.end - span.start - operation.takes - PROMPT;
        if beyond <= 0.0 {
            return false;
        }
        let served = operation.caller.map(|caller| (caller, member));
        let pairs = [&[(member, operation.to)], &*operation.also, served.as_slice()].concat();
        let members: Vec<_> = pairs.iter().flat_map(|(a, b)| [*a, *b]).collect();
        // A member's own end is no reason for its drain to take long.
        let excusing =
            pairs.iter().filter(|pair| operation.kind != Kind::Shutdown || pair.0 != member);
        let delays = excusing.flat_map(|pair| self.spans(*pair, |e| &e.delays));
        let joining =
            self.spans(pairs[0], |e| &e.delays_join).filter(|_| operation.kind == Kind::Join);
        let held_up = covered(span, delays.chain(joining).chain(self.stalls(&members, span)));
        let is_lossy = self.spans(pairs[0], |e| &e.loses_packets).any(|loss| overlap(&loss, span));
        // Large messages share capacity and their member's thread. Tells and asks wait for those in their lane, and a drain for all.
        use Kind as K;
        let queues = operation.bytes > LARGE
            || matches!(
                operation.kind,
                K::Tell
                    | K::Reply
                    | K::Ask
                    | K::Flush
                    | K::FlushOfFailure
                    | K::Broadcast
                    | K::Shutdown
            );
        let beside = self.transfers.iter().filter(|((a, b), during, _)| {
            queues && overlap(during, span) && (members.contains(a) || members.contains(b))
        });
        let bytes: usize = beside.map(|(.., bytes)| bytes).sum();
        beyond > held_up + bytes as f64 / RATE + if is_lossy { PROMPT } else { 0.0 }
    }

    pub(super) fn may_break(&self, pair: Pair, span: &Span) -> bool {
        self.spans(pair, |e| &e.breaks).any(|breaks| overlap(&breaks, span))
    }

    pub(super) fn may_replace(&self, pair: Pair, at: Seconds) -> bool {
        self.spans(pair, |e| &e.replaces).any(|replaces| replaces.contains(&at))
    }

    pub(super) fn may_lose_tells(&self, pair: Pair, span: &Span) -> bool {
        self.spans(pair, |e| &e.loses_tells).any(|loses| overlap(&loses, span))
    }

    pub(super) fn may_quarantine(&self, pair: Pair, span: &Span) -> bool {
        self.spans(pair, |e| &e.quarantines).any(|quarantine| overlap(&quarantine, span))
    }

    /// Whether `member` was cut off or did not run for its whole lease. Its last renewal and its check may each be a heartbeat off.
    pub(super) fn may_lose_lease(&self, member: usize, at: Seconds, lease: Lease) -> bool {
        let span = at - lease.0..at;
        let own = self.isolations.iter().filter(|(fault, _)| fault.isolates(member));
        let silences = own
            .map(|(_, span)| span.clone())
            .chain(self.stalls(&[member], &span).collect::<Vec<_>>());
        covered(&span, silences) >= lease.0 - lease.heartbeats(2)
    }

    pub(super) fn may_be_split(&self, at: Seconds) -> bool {
        self.effects.iter().flat_map(|e| &e.splits_cluster).any(|split| split.contains(&at))
    }

    /// Whether `member` may find `peer` unreachable. Its own pause is no reason, unless that ends the connection.
    pub(super) fn may_be_unreachable(&self, (member, peer): Pair, span: &Span) -> bool {
        let recently = span.start - PROMPT..span.end;
        let others = self.effects.iter().filter(|e| e.fault != Fault::Pause(member));
        let mut delays = others.filter(|e| e.fault.affects((member, peer))).flat_map(|e| &e.delays);
        delays.any(|delays| overlap(delays, &recently))
            || self.may_break((member, peer), span)
            || self.stalled(&[peer], &recently) >= ALARMING_STALL
    }
}
