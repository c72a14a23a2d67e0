//! A CA is taken out of the bundle: who has a certificate of it is cut off, soon and for a reason.

use std::time::Duration;

use cluster_quic::errors::{CertificateProblem, Side};
use cluster_quic::observability::PeerState;
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{DevCa, Event, Identity};
use kit::{LIMIT, Testbed, down, until};
use tokio::time::{Instant, sleep, timeout};

use crate::node::{self, DAY, Node, problem, tell};

/// How often connections are looked at.
const TICK: Duration = Duration::from_millis(250);

fn identity(ca: &DevCa, trusted: &[&DevCa]) -> Identity {
    node::identity(ca, trusted, 30 * DAY)
}

struct TwoCas {
    bed: Testbed,
    new: DevCa,
    old: DevCa,
    /// Takes the old CA out of its bundle.
    strict: Node,
    /// Has a certificate of the old CA.
    revoked: Node,
    pipes: [PipeId; 2],
}

async fn two_cas() -> TwoCas {
    let (old, new) = (DevCa::new("old").unwrap(), DevCa::new("new").unwrap());
    let bed = Testbed::new(Pipe::default());
    let strict = bed.node(&identity(&new, &[&old, &new]), |config| config);
    let revoked = bed.node(&identity(&old, &[&old, &new]), |config| config);
    let pipes = bed.join(&strict, &revoked);
    strict.connect(&revoked).await;
    TwoCas { bed, new, old, strict, revoked, pipes }
}

#[tokio::test(start_paused = true)]
async fn removed_ca_disconnects_until_renewal() {
    let TwoCas { new, old, mut strict, mut revoked, .. } = two_cas().await;
    let begin = Instant::now();
    strict.renew(&identity(&new, &[&new])).unwrap();
    let reason = strict.down().await;
    let took = begin.elapsed();
    println!("cut off after {took:?}: {reason}");
    assert_eq!(problem(&reason, Side::Us), CertificateProblem::UnknownIssuer);
    assert!(took <= TICK + Duration::from_millis(50), "{took:?}");
    let reason = revoked.down().await;
    assert_eq!(problem(&reason, Side::Peer), CertificateProblem::UnknownIssuer);

    // Whoever of them dials, nothing comes of it.
    let (to, from) = (strict.to(&revoked), revoked.to(&strict));
    to.tell(tell(0)).unwrap();
    from.tell(tell(0)).unwrap();
    sleep(Duration::from_secs(25)).await;
    assert_ne!(to.stats().state, PeerState::Connected);
    assert_ne!(from.stats().state, PeerState::Connected);
    assert!(strict.sink.is_empty() && revoked.sink.is_empty());

    // A certificate of the new CA, and what waited arrives.
    revoked.renew(&identity(&new, &[&old, &new])).unwrap();
    timeout(LIMIT, async {
        to.flush().await.unwrap();
        from.flush().await.unwrap();
    })
    .await
    .expect("it is trusted again");
}

/// The peer, or somebody on the way, lets no handshake through.
#[tokio::test(start_paused = true)]
async fn silent_revoked_peer_times_out() {
    let TwoCas { bed, new, mut strict, revoked, pipes, .. } = two_cas().await;
    // Silence alone would end the connection by the idle timeout, 10 s from now.
    strict.renew(&identity(&new, &[&new])).unwrap();
    bed.cut(pipes);
    let begin = Instant::now();
    let reason = strict.down().await;
    let took = begin.elapsed();
    println!("cut off after {took:?}: {reason}");
    assert_eq!(problem(&reason, Side::Us), CertificateProblem::UnknownIssuer);
    let limit = Duration::from_secs(5);
    assert!(took >= limit - TICK && took <= limit + 2 * TICK, "{took:?}");
    drop(revoked);
}

/// The peer has a better certificate already, but the connection is older than that.
#[tokio::test(start_paused = true)]
async fn renewed_peer_stays_connected() {
    let TwoCas { new, mut strict, mut revoked, .. } = two_cas().await;
    let (to, from) = (strict.to(&revoked), revoked.to(&strict));
    let before = to.stats().associations;
    // In one instant: what stands was made with the certificate of the old CA.
    revoked.renew(&identity(&new, &[&new])).unwrap();
    strict.renew(&identity(&new, &[&new])).unwrap();
    until("another connection", || to.stats().associations > before).await;
    sleep(Duration::from_secs(30)).await;
    for node in [&mut strict, &mut revoked] {
        for event in node.events_so_far().await {
            assert!(
                matches!(event, Event::PeerUp { .. } | Event::IdentityRenewed { .. }),
                "{event:?}"
            );
        }
    }
    for peer in [to, from] {
        assert_eq!(peer.stats().state, PeerState::Connected);
    }
}

/// The peer refuses our new certificate: that is its loss to prevent, and no reason to end what works.
#[tokio::test(start_paused = true)]
async fn refused_renewal_keeps_connection() {
    let TwoCas { old, mut strict, mut revoked, .. } = two_cas().await;
    let unknown = DevCa::new("unknown").unwrap();
    let (to, from) = (strict.to(&revoked), revoked.to(&strict));
    strict.renew(&identity(&unknown, &[&old])).unwrap();
    let failed = strict.refused().await;
    assert_eq!(problem(&failed, Side::Peer), CertificateProblem::UnknownIssuer);
    sleep(Duration::from_secs(30)).await;
    for peer in [&to, &from] {
        assert_eq!(peer.stats().state, PeerState::Connected);
        assert_eq!(peer.stats().associations, 1);
    }
    // Once it knows the CA, the next try succeeds.
    revoked.renew(&identity(&old, &[&old, &unknown])).unwrap();
    until("another connection", || to.stats().associations > 1).await;
    for node in [&mut strict, &mut revoked] {
        let events = node.events_so_far().await;
        assert!(events.iter().all(|event| down(event).is_none()), "{events:?}");
    }
}
