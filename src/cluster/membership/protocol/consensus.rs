//! Chooses the next view by single-decree Paxos among the voters of the present one.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::acceptor::{Ballot, Proposal};
use super::contact::End;
use super::message::{Body, Paxos, Silences};
use super::planning::is_change;
use super::quorum::{Premises, Reports};
use super::view::View;
use super::{Membership, ProcessId, Sender, Time};
use crate::cluster::entities::term::Term;

/// After so many heartbeat intervals a proposer starts a new round, because its promises are outdated. A round takes at most five.
const ROUND_HEARTBEATS: u32 = 6;

/// A voter lets each older one go first for a heartbeat interval, but no more than so many.
const MAX_DEFERENCE: usize = 3;

/// This member's attempt to have a view chosen.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Round {
    ballot: Ballot,
    began: Time,
    premises: Premises,
    promises: BTreeMap<ProcessId, Silences>,
    /// The wall clock in each promise.
    clocks: BTreeMap<ProcessId, Term>,
    /// The accepted proposal with the greatest ballot. It may have been chosen.
    inherited: Option<Proposal>,
    proposal: Option<View>,
    /// The proposer is in here from the start, but accepts only when that chooses the view. Until then it supports members.
    acceptors: BTreeSet<ProcessId>,
}

impl Round {
    fn inherit(&mut self, accepted: Option<Proposal>) {
        let ballot = |accepted: &Option<Proposal>| accepted.as_ref().map(|it| it.ballot);
        if ballot(&accepted) > ballot(&self.inherited) {
            self.inherited = accepted;
        }
    }

    /// The lower median. One clock that is far ahead would otherwise raise the fencing numbers beyond those of any later cluster.
    fn clock(&self) -> Term {
        let mut clocks = Vec::from_iter(self.clocks.values().copied());
        clocks.sort();
        clocks[(clocks.len() - 1) / 2].if_plausible()
    }

    fn reports(&self, chosen: impl Fn(&ProcessId) -> bool) -> Reports<'_> {
        self.promises.iter().filter(|(id, _)| chosen(id)).map(|(id, it)| (*id, it)).collect()
    }
}

impl Membership {
    /// Goes on with this member's round, or begins one if the view should change and it is this member's turn.
    pub(super) fn drive_round(&mut self, now: Time) {
        // Each further view would have a term that the other cluster has yet to adopt.
        if self.is_disbanding() {
            return;
        }
        let interval = self.own.lease.heartbeat_interval();
        let own_silences = self.silences(now);
        let expected = self.expected_reports(now, &own_silences);
        if let Some(round) = &self.round
            && now < round.began + ROUND_HEARTBEATS * interval
            && self.is_quorum(&round.premises, &expected)
        {
            if round.proposal.is_some() || !self.propose(now) {
                self.repeat_request();
            }
            return;
        }
        let Some(view) = self.view.as_deref() else { return };
        let premises = self.premises(now);
        // Whoever has promised or accepted withholds some support until there is a next view.
        let is_awaited = view.number == 0
            || self.acceptor.promised.is_some()
            || self.contacts.values().any(|it| it.awaits_view && it.responds(now, self.own.lease));
        let is_due = self.voters.contains(self.own.id)
            && (is_awaited || is_change(view, &self.plan(now, view, &premises, &expected)))
            && self.is_quorum(&premises, &expected);
        let turn = self.turn.unwrap_or(now + self.deference(now));
        self.round = None;
        self.turn = is_due.then_some(turn);
        // Ticks are not exactly an interval apart.
        if is_due && turn < now + interval / 2 {
            self.begin_round(now);
        }
    }

    /// This member and the voters that respond, with the silences of their latest acknowledgements.
    fn expected_reports<'a>(&'a self, now: Time, own_silences: &'a Silences) -> Reports<'a> {
        let others = self.responding_voters(now).map(|id| (id, &self.contacts[&id].silences));
        others.chain([(self.own.id, own_silences)]).collect()
    }

    fn responding_voters(&self, now: Time) -> impl Iterator<Item = ProcessId> {
        self.voters.ids().filter(move |id| self.contacts[id].responds(now, self.own.lease))
    }

    fn deference(&self, now: Time) -> Time {
        let older = self.voters.ids().take_while(|id| *id != self.own.id);
        let rank = older.filter(|id| self.contacts[id].responds(now, self.own.lease)).count();
        self.own.lease.heartbeat_interval() * rank.min(MAX_DEFERENCE) as u32
    }

    pub(super) fn begin_round(&mut self, now: Time) {
        let number = self.position().map(|position| position.number);
        let retired = self.contacts.values().filter_map(|contact| match &contact.end {
            Some(End::Farewell { view, acceptor }) if Some(*view) == number => Some(&**acceptor),
            _ => None,
        });
        let acceptors = Vec::from_iter(retired.chain([&self.acceptor]));
        let greatest = acceptors.iter().filter_map(|it| it.promised).max();
        let round = greatest.map_or(0, |ballot| ballot.round.saturating_add(1));
        let ballot = Ballot { round, proposer: self.own.id };
        let inherited = acceptors.iter().filter_map(|it| it.accepted.as_ref());
        let inherited = inherited.max_by_key(|proposal| proposal.ballot).cloned();
        tracing::debug!(view = number, ?ballot, "beginning a ballot for the next view");
        let promises = BTreeMap::from([(self.own.id, self.promise(now, ballot))]);
        self.round = Some(Round {
            ballot,
            began: now,
            premises: self.premises(now),
            promises,
            clocks: BTreeMap::from([(self.own.id, self.wall_clock)]),
            inherited,
            proposal: None,
            acceptors: BTreeSet::from([self.own.id]),
        });
        self.repeat_request();
        self.propose_if_all_have_promised(now);
    }

    fn promise(&mut self, now: Time, ballot: Ballot) -> Silences {
        let silences = self.silences(now);
        self.acceptor.promised = Some(ballot);
        self.acceptor.barred.extend(silences.keys());
        silences
    }

    /// Sends the round's present request to the voters that have yet to grant it.
    fn repeat_request(&mut self) {
        let Some(round) = &self.round else { return };
        let lacks = |id| match round.proposal {
            None => self.voters.contains(id) && !round.promises.contains_key(&id),
            Some(_) => round.promises.contains_key(&id) && !round.acceptors.contains(&id),
        };
        let to = self.addresses(|id| lacks(id) && !round.premises.retired.contains(&id));
        let request = match &round.proposal {
            None => Paxos::Prepare(round.ballot),
            Some(view) => Paxos::Accept(Proposal { ballot: round.ballot, view: view.clone() }),
        };
        self.send(to, Body::Paxos(request));
    }

    /// Waits for all responsive voters, because each promise can prove another member silent. The next tick proposes with only a quorum.
    fn propose_if_all_have_promised(&mut self, now: Time) {
        let Some(round) = self.round.as_ref().filter(|it| it.proposal.is_none()) else { return };
        if self.responding_voters(now).all(|id| round.promises.contains_key(&id)) {
            self.propose(now);
        }
    }

    /// Returns `false` if the promises are no quorum.
    pub(super) fn propose(&mut self, now: Time) -> bool {
        let (Some(round), Some(view)) = (&self.round, &self.view) else { return false };
        let reports = round.reports(|_| true);
        if round.proposal.is_some() || !self.is_quorum(&round.premises, &reports) {
            return false;
        }
        let proposal = match &round.inherited {
            Some(inherited) => inherited.view.clone(),
            None => {
                let next = self.plan(now, view, &round.premises, &reports);
                View { term: next.term.max(round.clock()), ..next }
            }
        };
        tracing::debug!(
            view = proposal.number,
            ballot = ?round.ballot,
            promises = round.promises.len(),
            is_inherited = round.inherited.is_some(),
            "proposing a view"
        );
        if let Some(round) = &mut self.round {
            round.proposal = Some(proposal);
        }
        self.repeat_request();
        self.decide(now);
        true
    }

    fn decide(&mut self, now: Time) {
        let Some(round) = &self.round else { return };
        let Some(view) = round.proposal.as_ref() else { return };
        if !self.is_quorum(&round.premises, &round.reports(|id| round.acceptors.contains(id))) {
            return;
        }
        let view = view.clone();
        let new =
            view.members.iter().filter(|member| !self.contacts.contains_key(&member.record.id));
        let mut to = BTreeSet::from_iter(new.map(|member| member.record.address.clone()));
        to.extend(self.addresses(|id| self.contacts[&id].end.is_none()));
        self.send(Vec::from_iter(to), Body::View(view.clone()));
        self.install(now, view);
    }

    pub(super) fn on_paxos(&mut self, now: Time, sender: Sender<'_>, step: Paxos) {
        if !self.voters.contains(self.own.id) || !self.voters.contains(sender.id) {
            return;
        }
        let response = match step {
            Paxos::Prepare(ballot) => self.defer_to(now, ballot).map(|()| {
                let silences = self.promise(now, ballot);
                let accepted = self.acceptor.accepted.clone();
                Paxos::Promise { ballot, accepted, silences, clock: self.wall_clock }
            }),
            Paxos::Accept(Proposal { ballot, view }) => self.defer_to(now, ballot).map(|()| {
                self.acceptor.accepted = Some(Proposal { ballot, view });
                Paxos::Accepted(ballot)
            }),
            Paxos::Unknown => return,
            Paxos::Refusal(greater) => {
                tracing::debug!(voter = %sender.address, ?greater, "a voter has promised a greater ballot");
                let _already_greater = self.defer_to(now, greater);
                return;
            }
            Paxos::Promise { ballot, accepted, silences, clock } => {
                if let Some(round) = self.round.as_mut().filter(|it| it.ballot == ballot)
                    && round.proposal.is_none()
                {
                    round.promises.insert(sender.id, silences);
                    round.clocks.insert(sender.id, clock);
                    round.inherit(accepted);
                    self.propose_if_all_have_promised(now);
                }
                return;
            }
            Paxos::Accepted(ballot) => {
                if let Some(round) = self.round.as_mut().filter(|it| it.ballot == ballot) {
                    round.acceptors.insert(sender.id);
                    self.decide(now);
                }
                return;
            }
        };
        let response = response.unwrap_or_else(Paxos::Refusal);
        self.send(vec![sender.address.clone()], Body::Paxos(response));
    }

    /// Leaves the field to another member's `ballot`, or fails with the greater one that this member has promised.
    fn defer_to(&mut self, now: Time, ballot: Ballot) -> Result<(), Ballot> {
        match self.acceptor.promised.map(|promised| (promised.cmp(&ballot), promised)) {
            Some((Ordering::Greater, promised)) => return Err(promised),
            Some((Ordering::Equal, _)) if ballot.proposer == self.own.id => return Ok(()),
            _ => {}
        }
        self.acceptor.promised = Some(ballot);
        self.round = None;
        // The proposer repeats its request with each heartbeat.
        self.turn = Some(now + 2 * self.own.lease.heartbeat_interval() + self.deference(now));
        Ok(())
    }
}
