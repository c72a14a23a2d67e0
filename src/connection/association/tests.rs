//! Tests one association, step by step. `model.rs` tests two that are connected to each other.

mod model;

use super::*;
use crate::wire::address::Incarnation;

fn timing() -> Timing {
    Timing {
        backoff_min: Duration::from_millis(100),
        backoff_max: Duration::from_secs(10),
        stable_after: Duration::from_secs(5),
        reconnect_for: Duration::from_secs(60),
        gone_after: Duration::from_secs(5),
    }
}

fn instance(incarnation: u64) -> Instance {
    Instance { incarnation: Incarnation(incarnation), session: 0 }
}

/// The `n`-th dial of the peer arrives, from this incarnation.
fn incoming(n: u64, life: u64) -> Input {
    Input::Incoming { link: LinkId::Incoming(n), instance: instance(life), attempt: n }
}

/// An association whose active link the peer has dialled.
fn connected(preferred: bool, now: Instant) -> (AssociationMachine, LinkId) {
    let mut association = AssociationMachine::new(preferred, timing(), 7);
    association.handle(now, incoming(1, 1));
    (association, LinkId::Incoming(1))
}

fn dial(association: &mut AssociationMachine, now: Instant) -> LinkId {
    match association.handle(now, Input::Wanted)[..] {
        [Output::Dial { link }] => link,
        ref other => panic!("{other:?}"),
    }
}

fn failing(
    association: &mut AssociationMachine,
    now: Instant,
    error: AssociationError,
) -> Duration {
    let link = LinkId::Dialled(association.attempt());
    match association.handle(now, Input::DialFailed { link, error })[..] {
        [Output::ReportDialFailed { retry_in, .. }] => retry_in,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn waits_double_up_to_the_limit_with_jitter() {
    let mut association = AssociationMachine::new(true, timing(), 7);
    let mut now = Instant::now();
    dial(&mut association, now);
    let mut full = Duration::from_millis(100);
    for _ in 0..12 {
        let wait = failing(&mut association, now, AssociationError::TimedOut);
        assert!(wait >= full / 2 && wait <= full, "{wait:?} of {full:?}");
        full = (full * 2).min(Duration::from_secs(10));
        now = association.wake_at().unwrap();
        let outputs = association.handle(now, Input::Timer { pending: true });
        assert!(matches!(outputs[..], [Output::Dial { .. }]));
    }
}

/// A shutdown hurries once, and a dial may be under way at that moment.
#[test]
fn after_a_hurry_the_waits_are_short_again() {
    for dialling in [false, true] {
        let mut association = AssociationMachine::new(true, timing(), 7);
        let mut now = Instant::now();
        dial(&mut association, now);
        for _ in 0..8 {
            failing(&mut association, now, AssociationError::TimedOut);
            now = association.wake_at().unwrap();
            association.handle(now, Input::Timer { pending: true });
        }
        if !dialling {
            failing(&mut association, now, AssociationError::TimedOut);
        }
        let outputs = association.handle(now, Input::Hurry);
        assert_eq!(outputs.len(), usize::from(!dialling), "{outputs:?}");
        let wait = failing(&mut association, now, AssociationError::TimedOut);
        assert!(wait <= timing().backoff_min, "{wait:?}");
    }
}

#[test]
fn a_misconfigured_peer_is_dialled_rarely() {
    let mut association = AssociationMachine::new(true, timing(), 7);
    let now = Instant::now();
    dial(&mut association, now);
    let wait = failing(&mut association, now, AssociationError::Cluster("other".into()));
    assert!(wait >= timing().backoff_max / 2);
}

/// The peer dials for the `n`-th time, and the link ends after so many seconds. Returns the wait before this node dials.
fn wait_after(
    association: &mut AssociationMachine,
    now: &mut Instant,
    (n, seconds): (u64, u64),
    reason: AssociationError,
) -> Duration {
    let link = LinkId::Incoming(n);
    association.handle(*now, incoming(n, 1));
    *now += Duration::from_secs(seconds);
    association.handle(*now, Input::Lost { link, reason });
    association.wake_at().unwrap() - *now
}

#[test]
fn links_that_end_because_they_were_idle_delay_no_dial() {
    let mut association = AssociationMachine::new(false, timing(), 7);
    let mut now = Instant::now();
    for n in 1..=6 {
        let wait = wait_after(&mut association, &mut now, (n, 2), AssociationError::Idle);
        assert!(wait <= timing().backoff_min, "{wait:?}");
    }
}

#[test]
fn short_lived_links_lengthen_the_wait_and_a_stable_one_resets_it() {
    let mut association = AssociationMachine::new(false, timing(), 7);
    let mut now = Instant::now();
    let mut wait = |life| wait_after(&mut association, &mut now, life, AssociationError::TimedOut);
    let waits: Vec<_> = (1..=6).map(|n| wait((n, 1))).collect();
    assert!(waits[5] > waits[0] * 8, "{waits:?}");
    assert!(wait((7, 6)) <= timing().backoff_min);
}

#[test]
fn a_lost_peer_is_dialled_for_a_while_and_then_not_any_more() {
    let mut now = Instant::now();
    let (mut association, link) = connected(false, now);
    association.handle(now, Input::Lost { link, reason: AssociationError::TimedOut });
    let end = now + timing().reconnect_for;
    let mut dials = 0;
    while let Some(at) = association.wake_at() {
        now = at;
        let outputs = association.handle(now, Input::Timer { pending: false });
        if outputs.is_empty() {
            break;
        }
        dials += 1;
        failing(&mut association, now, AssociationError::TimedOut);
    }
    assert!(now >= end && association.is_idle() && dials > 5, "{dials}");
}

#[test]
fn a_peer_that_said_goodbye_is_not_dialled() {
    let now = Instant::now();
    let (mut association, link) = connected(false, now);
    association.handle(now, Input::Lost { link, reason: AssociationError::Goodbye });
    let at = association.wake_at().unwrap();
    assert!(association.handle(at, Input::Timer { pending: false }).is_empty());
    assert!(association.is_idle());
}

#[test]
fn an_older_incarnation_is_refused_and_the_link_to_the_newer_one_stays() {
    let mut association = AssociationMachine::new(false, timing(), 7);
    let now = Instant::now();
    let (new, old) = (LinkId::Incoming(1), LinkId::Incoming(2));
    association.handle(now, incoming(1, 5));
    let outputs =
        association.handle(now, Input::Incoming { link: old, instance: instance(4), attempt: 9 });
    assert!(matches!(
        outputs[..],
        [
            Output::Close { link: l, reason: AssociationError::Stale { .. } },
            Output::ReportRefused { .. }
        ] if l == old
    ));
    assert_eq!(association.active(), Some(new));
}

#[test]
fn a_parked_connection_is_taken_when_the_preferred_dial_fails() {
    let mut association = AssociationMachine::new(true, timing(), 7);
    let now = Instant::now();
    let ours = dial(&mut association, now);
    association.handle(now, Input::HandshakeDone { link: ours });
    let parked = LinkId::Incoming(1);
    assert_eq!(association.handle(now, incoming(1, 1)), []);
    let failed = Input::DialFailed { link: ours, error: AssociationError::TimedOut };
    let outputs = association.handle(now, failed);
    assert_eq!(outputs, [Output::Activate { link: parked, instance: instance(1) }]);
}

/// The peer may be behind a firewall or NAT, so that it can dial but not be dialled.
#[test]
fn a_peer_that_has_not_answered_the_preferred_dial_need_not_wait_for_it() {
    let mut association = AssociationMachine::new(true, timing(), 7);
    let now = Instant::now();
    let ours = dial(&mut association, now);
    let link = LinkId::Incoming(1);
    let outputs = association.handle(now, incoming(1, 1));
    let given_up = Output::Close { link: ours, reason: AssociationError::Superseded };
    assert_eq!(outputs, [given_up, Output::Activate { link, instance: instance(1) }]);
}

#[test]
fn shutdown_closes_all_links_and_refuses_new_ones() {
    let now = Instant::now();
    let mut association = AssociationMachine::new(true, timing(), 7);
    let link = dial(&mut association, now);
    association.handle(now, Input::HandshakeDone { link });
    association.handle(now, incoming(1, 1));
    assert_eq!(association.handle(now, Input::Shutdown).len(), 2);
    let outputs = association.handle(now, incoming(2, 1));
    assert!(matches!(outputs[..], [Output::Close { .. }]), "new connections are refused");
}

#[test]
fn a_quarantined_incarnation_is_refused_and_the_next_one_is_not() {
    let now = Instant::now();
    let mut association = AssociationMachine::new(false, timing(), 7);
    association.handle(now, incoming(1, 5));
    let quarantine = Input::Quarantine { incarnation: Incarnation(5) };
    let outputs = association.handle(now, quarantine.clone());
    let (link, reason) = (LinkId::Incoming(1), AssociationError::Quarantined);
    assert_eq!(outputs, [Output::Deactivate { link, reason: reason.clone() }]);
    assert!(association.is_idle(), "this node does not dial it");

    // The same incarnation connects again: first by its own dial, then by ours.
    let link = LinkId::Incoming(2);
    let refused = [
        Output::Close { link, reason: reason.clone() },
        Output::ReportRefused { error: reason.clone() },
    ];
    assert_eq!(association.handle(now, incoming(2, 5)), refused);
    let link = dial(&mut association, now);
    let outputs =
        association.handle(now, Input::Accepted { link, instance: instance(5), attempt: 2 });
    let [Output::Close { reason: told, .. }, Output::ReportDialFailed { error, retry_in }] =
        &outputs[..]
    else {
        panic!("{outputs:?}")
    };
    assert_eq!((told, error), (&reason, &reason));
    assert!(*retry_in >= timing().backoff_max / 2, "only a restart helps: {retry_in:?}");

    // The next incarnation connects.
    let outputs = association.handle(now, incoming(3, 6));
    assert_eq!(outputs, [Output::Activate { link: LinkId::Incoming(3), instance: instance(6) }]);
    assert_eq!(association.quarantined(), None);
    // A late quarantine of the old incarnation does nothing to the new one.
    assert_eq!(association.handle(now, quarantine.clone()), []);
    assert_eq!(association.active(), Some(LinkId::Incoming(3)));
    // A quarantine of an incarnation that has not come yet also refuses the present one.
    association.handle(now, Input::Quarantine { incarnation: Incarnation(7) });
    association.handle(now, quarantine);
    assert_eq!((association.active(), association.quarantined()), (None, Some(Incarnation(7))));
    association.handle(now, incoming(4, 7));
    assert_eq!(association.active(), None);
}

#[test]
fn a_failed_renewal_keeps_the_old_link_and_is_tried_again() {
    let now = Instant::now();
    let (mut association, old) = connected(true, now);
    let renew = |association: &mut AssociationMachine, at| {
        association.handle(at, Input::Renew { fresh: false })
    };
    let [Output::Dial { link }] = renew(&mut association, now)[..] else { panic!("no dial") };
    assert_eq!(association.active(), Some(old), "the old link stays in use");
    assert_eq!(renew(&mut association, now), [], "one dial at a time");
    let failed = Input::DialFailed { link, error: AssociationError::TimedOut };
    let outputs = association.handle(now, failed);
    let [Output::ReportDialFailed { retry_in, .. }] = outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(association.active(), Some(old));
    assert_eq!(renew(&mut association, now), [], "not before the wait is over");
    let [Output::Dial { link }] = renew(&mut association, now + retry_in)[..] else { panic!() };
    // A new identity is tried at once, even if the last dial has just failed.
    let failed = Input::DialFailed { link, error: AssociationError::TimedOut };
    association.handle(now + retry_in, failed);
    assert_eq!(renew(&mut association, now + retry_in), []);
    let outputs = association.handle(now + retry_in, Input::Renew { fresh: true });
    assert!(matches!(outputs[..], [Output::Dial { .. }]), "{outputs:?}");
    // The old link breaks while its replacement is dialled. The dial goes on.
    let lost = Input::Lost { link: old, reason: AssociationError::TimedOut };
    let outputs = association.handle(now + retry_in, lost);
    assert!(matches!(outputs[..], [Output::Deactivate { link, .. }] if link == old));
    assert_eq!(association.active(), None);
    assert!(!association.is_idle());
}

/// This node was started again with the same incarnation, so the peer takes its dials for late ones.
#[test]
fn dials_that_are_superseded_over_and_over_become_rarer_and_are_reported() {
    let mut association = AssociationMachine::new(true, timing(), 7);
    let mut now = Instant::now();
    dial(&mut association, now);
    let mut waits = Vec::new();
    for n in 1..=12 {
        let link = LinkId::Dialled(association.attempt());
        let failed = Input::DialFailed { link, error: AssociationError::Superseded };
        let outputs = association.handle(now, failed);
        let reported = matches!(
            outputs[..],
            [Output::ReportDialFailed { error: AssociationError::Superseded, .. }]
        );
        assert_eq!(reported, n >= SUPERSEDED, "{n}: {outputs:?}");
        waits.push(association.wake_at().unwrap() - now);
        now = association.wake_at().unwrap();
        association.handle(now, Input::Timer { pending: true });
    }
    assert!(waits[..3].iter().all(|wait| *wait <= timing().backoff_min), "{waits:?}");
    assert!(waits[11] >= timing().backoff_max / 2, "{waits:?}");
    // The peer's connection arrives after all.
    association.handle(now, incoming(1, 1));
    let link = LinkId::Dialled(association.attempt());
    association.handle(now, Input::DialFailed { link, error: AssociationError::TimedOut });
    assert_eq!((association.active(), association.superseded), (Some(LinkId::Incoming(1)), 0));
}

#[test]
fn a_peer_lost_during_a_renewal_is_dialled_again_like_any_other() {
    let now = Instant::now();
    let (mut association, old) = connected(true, now);
    association.handle(now, Input::Renew { fresh: true });
    association.handle(now, Input::Lost { link: old, reason: AssociationError::TimedOut });
    let retry_in = failing(&mut association, now, AssociationError::TimedOut);
    let outputs = association.handle(now + retry_in, Input::Timer { pending: false });
    assert!(matches!(outputs[..], [Output::Dial { .. }]), "{outputs:?}");
}
