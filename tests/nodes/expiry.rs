//! Certificates expire, by a wall clock that the tests turn.

use std::time::{Duration, SystemTime};

use cluster_quic::errors::{AssociationError, CertificateProblem, Side};
use cluster_quic::observability::{CertificateOf, PeerState};
use cluster_quic::options::OnExpiry;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{DevCa, Event};
use kit::{Testbed, down, until};
use tokio::time::sleep;

use crate::node::{DAY, Node, identity};

/// For everything that goes by the runtime's clock: ticks, dials, probes.
const WHILE: Duration = Duration::from_secs(30);

async fn warnings(node: &mut Node) -> Vec<(CertificateOf, SystemTime)> {
    let events = node.events_so_far().await.into_iter();
    let warning = |event| match event {
        Event::CertificateExpiring { whose, at } => Some((whose, at)),
        _ => None,
    };
    events.filter_map(warning).collect()
}

/// Both nodes' certificates live for `life`; the second one's a day longer.
async fn pair(bed: &Testbed, life: Duration, on_expiry: OnExpiry) -> (DevCa, Node, Node) {
    let ca = DevCa::new("ca").unwrap();
    let node = |life| bed.node(&identity(&ca, &[&ca], life), |c| c.on_expiry(on_expiry));
    let (a, b) = (node(life), node(life + DAY));
    bed.join(&a, &b);
    a.connect(&b).await;
    b.connect(&a).await;
    (ca, a, b)
}

#[tokio::test(start_paused = true)]
async fn warnings_come_a_week_before_and_then_daily_until_the_certificate_is_replaced() {
    let bed = Testbed::new(Pipe::default());
    let (ca, mut a, mut b) = pair(&bed, 90 * DAY, OnExpiry::GoOn).await;
    let own = a.identity_expires().unwrap();
    let of_b = b.identity_expires().unwrap();
    assert_eq!(a.to(&b).stats().certificate_expires, Some(of_b));
    assert_eq!(b.to(&a).stats().certificate_expires, Some(own));
    let (this, b_s) = (CertificateOf::ThisNode, CertificateOf::Peer(b.address().clone()));

    // Eight days and a bit before a's expires, nine before b's.
    bed.turn_clock(82 * DAY - Duration::from_secs(3600));
    sleep(WHILE).await;
    assert_eq!(warnings(&mut a).await, []);
    bed.turn_clock(DAY + Duration::from_secs(7200));
    sleep(WHILE).await;
    assert_eq!(warnings(&mut a).await, [(this.clone(), own)]);
    assert_eq!(warnings(&mut b).await, [(CertificateOf::Peer(a.address().clone()), own)]);
    sleep(WHILE).await;
    assert_eq!(warnings(&mut a).await, [], "once");
    // A connection that comes with the same certificate is no news.
    a.to(&b).disconnect();
    sleep(WHILE).await;
    assert_eq!(a.to(&b).stats().state, PeerState::Connected);
    assert_eq!(warnings(&mut b).await, []);

    bed.turn_clock(DAY);
    sleep(WHILE).await;
    let mut said = warnings(&mut a).await;
    said.sort_by_key(|(_, at)| *at);
    assert_eq!(said, [(this.clone(), own), (b_s.clone(), of_b)], "daily, each");

    // A new certificate for a: of b's alone there is still something to say.
    a.renew(&identity(&ca, &[&ca], 300 * DAY)).unwrap();
    sleep(WHILE).await;
    bed.turn_clock(DAY);
    sleep(WHILE).await;
    assert_eq!(warnings(&mut a).await, [(b_s, of_b)]);
    let (this, at) = warnings(&mut b).await.pop().unwrap();
    assert_eq!((this, at), (CertificateOf::ThisNode, of_b));
    assert_eq!(b.to(&a).stats().certificate_expires, a.identity_expires());
}

#[tokio::test(start_paused = true)]
async fn a_short_life_is_warned_of_in_its_last_third() {
    let bed = Testbed::new(Pipe::default());
    let ca = DevCa::new("ca").unwrap();
    let hour = Duration::from_secs(3600);
    let mut node = bed.node(&identity(&ca, &[&ca], hour), |config| config);
    bed.turn_clock(hour / 2);
    sleep(WHILE).await;
    assert_eq!(warnings(&mut node).await, []);
    bed.turn_clock(hour / 4);
    sleep(WHILE).await;
    assert_eq!(warnings(&mut node).await.len(), 1);
    // Others may have it later still.
    let mut late = bed.node(&identity(&ca, &[&ca], hour), |config| {
        config.expiry_warning(Duration::from_secs(60))
    });
    sleep(WHILE).await;
    assert_eq!(warnings(&mut late).await, []);
}

/// Who has found that a certificate has expired.
fn expired(error: &AssociationError) -> Side {
    match error {
        AssociationError::Certificate(failure) => {
            assert_eq!(failure.problem, CertificateProblem::Expired, "{failure}");
            failure.by
        }
        other => panic!("{other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn connections_outlive_their_certificates_and_new_ones_are_refused() {
    let bed = Testbed::new(Pipe::default());
    let (ca, mut a, mut b) = pair(&bed, 90 * DAY, OnExpiry::GoOn).await;
    bed.turn_clock(100 * DAY);
    sleep(WHILE).await;
    for (node, other) in [(&a, &b), (&b, &a)] {
        assert_eq!(node.to(other).stats().state, PeerState::Connected);
        assert_eq!(node.to(other).stats().associations, 1);
    }
    let at = a.identity_expires().unwrap();
    assert!(at < bed.now());
    assert!(warnings(&mut a).await.contains(&(CertificateOf::ThisNode, at)));
    // What is gone is gone: no dial succeeds.
    a.to(&b).disconnect();
    a.to(&b).send_gossip(&1_u64).unwrap();
    expired(&a.refused().await);
    sleep(WHILE).await;
    assert_ne!(a.to(&b).stats().state, PeerState::Connected);
    // Until both have new certificates, which each node takes while it runs.
    for node in [&a, &b] {
        node.renew(&identity(&ca, &[&ca], 300 * DAY)).unwrap();
    }
    a.connect(&b).await;
    let _ = b.events_so_far().await;
}

#[tokio::test(start_paused = true)]
async fn an_expired_peer_that_is_to_be_cut_off_is() {
    let bed = Testbed::new(Pipe::default());
    let (_, mut a, mut b) = pair(&bed, 90 * DAY, OnExpiry::End).await;
    // a's has half a day left, b's a day and a half.
    bed.turn_clock(89 * DAY + DAY / 2);
    sleep(WHILE).await;
    assert_eq!(a.to(&b).stats().state, PeerState::Connected);
    bed.turn_clock(DAY);
    let begin = tokio::time::Instant::now();
    assert_eq!(expired(&b.down().await), Side::Us);
    let took = begin.elapsed();
    println!("cut off after {took:?}");
    assert!(took <= Duration::from_millis(300), "{took:?}");
    assert_eq!(expired(&a.down().await), Side::Peer);
}

/// Expiry is no reason to take a bundle's change for a revocation.
#[tokio::test(start_paused = true)]
async fn a_new_ca_bundle_does_not_end_what_has_expired_meanwhile() {
    let bed = Testbed::new(Pipe::default());
    let (ca, mut a, b) = pair(&bed, 90 * DAY, OnExpiry::GoOn).await;
    let other = DevCa::new("other").unwrap();
    // Both certificates are over. a gets a new one; b is late.
    bed.turn_clock(100 * DAY);
    a.renew(&identity(&ca, &[&ca, &other], 300 * DAY)).unwrap();
    assert_eq!(expired(&a.refused().await), Side::Us);
    sleep(WHILE).await;
    assert_eq!(a.to(&b).stats().state, PeerState::Connected);
    let events = a.events_so_far().await;
    assert!(events.iter().all(|event| down(event).is_none()), "{events:?}");
    // b's, and the connection is replaced.
    b.renew(&identity(&ca, &[&ca, &other], 300 * DAY)).unwrap();
    until("another connection", || a.to(&b).stats().associations > 1).await;
    assert_eq!(a.to(&b).stats().certificate_expires, b.identity_expires());
}
