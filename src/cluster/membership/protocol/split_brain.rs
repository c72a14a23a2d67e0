//! What happens when two clusters meet: the smaller one ends.
//!
//! Both may have written to one store. So the survivor first adopts the loser's term, and then has the greater fencing numbers.

use std::cmp::Reverse;

use super::message::Report;
use super::view::Position;
use super::{Membership, Sender, Time};
use crate::cluster::entities::term::Term;
use crate::cluster::membership::Removal;
use crate::wire::address::Address;

/// The state of a member that has met a cluster which takes precedence.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Surrender {
    /// The member of that cluster which has responded last, and when.
    to: Address,
    heard: Time,
    /// The greatest term that the survivor is known to have adopted.
    adopted: Term,
    /// Whether this member has downed the others of its cluster. Their seeds may not lead to the survivor.
    is_disbanding: bool,
}

impl Membership {
    /// A member of another cluster has acknowledged a recent ping.
    pub(super) fn on_ack_of_other_cluster(
        &mut self,
        now: Time,
        sender: Sender<'_>,
        report: &Report,
    ) {
        // This cluster counts its unreachable members too, because this process may be the one that is cut off.
        let size = if self.lease_end.is_some() { self.members().len() } else { 0 };
        let rank =
            |size, position: Option<Position>| (size, Reverse(position.map(|it| it.cluster)));
        let is_greater = rank(report.reach as usize, sender.position) > rank(size, self.position());
        if report.reach == 0 || !is_greater {
            self.surrender.take_if(|it| it.to == *sender.address && !it.is_disbanding);
            return;
        }
        let before = self.surrender.take();
        let adopted = before.as_ref().map(|it| it.adopted).max(report.other_term);
        self.surrender = Some(Surrender {
            to: sender.address.clone(),
            heard: now,
            adopted: adopted.unwrap_or_default(),
            is_disbanding: before.as_ref().is_some_and(|it| it.is_disbanding),
        });
        if before.is_none() {
            self.ping(now, vec![sender.address.clone()]);
        }
        self.advance_surrender(now);
    }

    /// The term that this member asks the survivor to adopt.
    pub(super) fn yielded_term(&self) -> Option<Term> {
        self.surrender.as_ref().and(self.view.as_ref()).map(|view| view.term)
    }

    pub(super) fn is_disbanding(&self) -> bool {
        self.surrender.as_ref().is_some_and(|it| it.is_disbanding)
    }

    pub(super) fn advance_surrender(&mut self, now: Time) {
        let Some(surrender) = self.surrender.clone() else { return };
        self.probe(now, &surrender.to);
        let is_adopted = Some(surrender.adopted) >= self.yielded_term();
        let is_silent = now >= surrender.heard + self.own.lease.unreachable_silence();
        if !is_adopted && !is_silent {
            return;
        }
        if !surrender.is_disbanding {
            self.surrender = Some(Surrender { is_disbanding: true, ..surrender });
            let own = self.own.id;
            for member in self.ids(|_| true).into_iter().filter(|id| *id != own) {
                self.condemn(now, member);
            }
            self.ping_all(now);
        }
        // A farewell may still bring a view with a later term.
        if self.contacts.values().any(|it| it.responds(now, self.own.lease)) {
            return;
        }
        if !is_adopted {
            // The next process then takes the term to the cluster that it joins.
            self.remember_cluster();
        }
        self.end(now, Removal::OtherCluster);
    }

    /// Asks for a view whose term is greater than this one of another cluster.
    pub(super) fn adopt_term(&mut self, now: Time, term: Term) {
        if term.if_plausible() > self.offer.other_term {
            self.offer.other_term = term;
            self.ping_all(now);
            self.propose_open_offers(now);
        }
    }
}
