//! Rows 21, 22 and 24: a node refuses peers with a bad certificate, a wrong address, another cluster or another
//! version. It reports the right reason, and does not dial them too often.

use std::time::Duration;

use cluster_quic::Event;
use cluster_quic::errors::{AssociationError, CertificateProblem, Side};
use cluster_quic::observability::Events;
use cluster_quic::simulation::unstable::Pipe;
use kit::HOST;
use kit::ed25519::{Ca, Claims};
use kit::pki::Leaf;
use kit::raw::{self, ALPN, Hello};
use kit::seeds::simulate;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use tokio::time::{Instant, sleep, timeout};

use super::{MS, SECS, associated, defaults, pair};
use crate::cluster::{CheckedCluster, socket_address};
use crate::sink::{Record, tell};

/// Starts one node that trusts `ca`, and leaves the second address for a stranger.
pub(super) fn lone(ca: &Ca) -> CheckedCluster {
    let pipe = Pipe { delay: MS(5), ..Pipe::default() };
    let mut world = CheckedCluster::quic_with(21, 2, pipe, ca.identity(), defaults);
    world.kill(1);
    world
}

/// The greeting of a stranger that claims to be node 1.
pub(super) fn hello(world: &CheckedCluster) -> Hello {
    Hello::new("sim", &world.nodes[1].address, &world.nodes[0].address)
}

/// Greets, and sends a tell without waiting for the answer.
async fn burst_in(connection: &quinn::Connection, hello: &Hello) {
    raw::greet(connection, hello).await;
    let record = Record { from: 1, incarnation: hello.incarnation, target: 0, number: 0 };
    raw::tell(connection, tell(record, 100)).await;
}

async fn refused(events: &mut Events) -> AssociationError {
    let refused = async {
        loop {
            match events.recv().await.expect("the node lives") {
                Event::IncomingRefused { error, .. } => return error,
                Event::PeerUp { .. } => panic!("associated"),
                _ => {}
            }
        }
    };
    timeout(SECS(10), refused).await.expect("it is refused")
}

fn problem(error: &AssociationError, by: Side) -> &CertificateProblem {
    match error {
        AssociationError::Certificate(failure) if failure.by == by => &failure.problem,
        other => panic!("{other}"),
    }
}

type Case = (&'static str, Option<Claims>, CertificateProblem);

/// The bad certificates to try, for a stranger that is a server or a client.
fn cases(server: bool) -> Vec<Case> {
    use CertificateProblem as P;
    let good = Claims::default;
    let only = if server { ClientAuth } else { ServerAuth };
    let mut cases = vec![
        ("wrong CA", Some(good()), P::UnknownIssuer),
        ("expired", Some(Claims { valid: (-30, -1), ..good() }), P::Expired),
        ("not yet valid", Some(Claims { valid: (1, 30), ..good() }), P::NotYetValid),
        ("one usage only", Some(Claims { usages: vec![only], ..good() }), P::WrongUsage),
    ];
    if server {
        let name = "elsewhere.example";
        cases.push(("another name", Some(Claims { name, ..good() }), P::NameMismatch));
    } else {
        cases.push(("none", None, P::Missing));
    }
    cases
}

fn certificate(case: &Case, ca: &Ca) -> Option<Leaf> {
    let issuer = if case.0 == "wrong CA" { &Ca::new() } else { ca };
    case.1.as_ref().map(|claims| issuer.issue(claims))
}

#[test]
fn row_21_a_dialler_with_a_bad_certificate_is_refused_for_what_is_wrong_with_it() {
    for case in cases(false) {
        simulate(async || {
            let ca = Ca::new();
            let world = lone(&ca);
            let mut events = world.nodes[0].life().transport().events();
            let begin = Instant::now();
            let certificate = certificate(&case, &ca);
            let (from, to) = (socket_address(1), socket_address(0));
            let network = world.network().clone();
            let (_endpoint, connected) =
                raw::dial(&network, from, to, &ca, certificate.as_ref(), ALPN).await;
            // Send a tell at once, before the node can refuse the certificate.
            if let Ok(connection) = &connected {
                burst_in(connection, &hello(&world)).await;
            }
            let error = refused(&mut events).await;
            println!("row 21: dialler, {}: {error}; after {:?}", case.0, begin.elapsed());
            assert_eq!(problem(&error, Side::Us), &case.2);
            assert!(begin.elapsed() <= SECS(1));
            // With TLS 1.3 a client may be connected before it is refused.
            if let Ok(connection) = connected {
                timeout(SECS(5), connection.closed()).await.expect("closed");
            }
            sleep(SECS(1)).await;
            assert_eq!(world.nodes[0].life().sink.total(), 0);
        });
    }
}

#[test]
fn row_21_a_good_certificate_does_not_allow_a_claim_to_another_address() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let mut events = world.nodes[0].life().transport().events();
        let claims = Claims { name: "elsewhere.example", ..Claims::default() };
        let certificate = ca.issue(&claims);
        let (from, to) = (socket_address(1), socket_address(0));
        let network = world.network().clone();
        let (_endpoint, connected) =
            raw::dial(&network, from, to, &ca, Some(&certificate), ALPN).await;
        burst_in(&connected.unwrap(), &hello(&world)).await;
        let error = refused(&mut events).await;
        println!("row 21: dialler, another name: {error}");
        assert!(matches!(error, AssociationError::Claim(_)), "{error}");
        sleep(SECS(1)).await;
        assert_eq!(world.nodes[0].life().sink.total(), 0);
    });
}

#[test]
fn row_22_a_member_that_claims_a_living_one_s_address_leaves_it_untouched() {
    simulate(async || {
        let ca = Ca::new();
        let pipe = Pipe { delay: MS(5), ..Pipe::default() };
        let mut world = CheckedCluster::quic_with(22, 3, pipe, ca.identity(), defaults);
        // The stranger uses the third address.
        world.kill(2);
        associated(&mut world).await;
        let mut events = world.nodes[0].life().transport().events();
        let claims = Claims { name: "127.0.0.2", ..Claims::default() };
        let certificate = ca.issue(&claims);
        let (from, to) = (socket_address(2), socket_address(0));
        let network = world.network().clone();
        for attempt in 1..=3 {
            let (_endpoint, connected) =
                raw::dial(&network, from, to, &ca, Some(&certificate), ALPN).await;
            // Claim to be the member's present life, a later one and an earlier one.
            let incarnation = [2, 900, 1][attempt - 1];
            let claim = Hello { incarnation, attempt: attempt as u64 * 100, ..hello(&world) };
            burst_in(&connected.unwrap(), &claim).await;
            let error = refused(&mut events).await;
            println!("row 22: a living member's address: {error}");
            assert!(matches!(error, AssociationError::Claim(_)), "{error}");
            world.tell(0, 1, 10, 100);
            world.tell(1, 0, 10, 100);
            world.quiet(SECS(10)).await;
        }
        assert_eq!((world.associations(0, 1), world.associations(1, 0)), (1, 1));
        assert!(world.is_connected(0, 1) && world.is_connected(1, 0));
        assert_eq!(world.nodes[0].life().stats(1).incarnation.map(|life| life.0), Some(2));
        assert_eq!(world.all_acknowledged(), 61);
    });
}

/// Lets node 0 dial for `time`. Returns its first error, the number of failed dials, and the shortest pause
/// between them.
async fn dial_failures(
    world: &mut CheckedCluster,
    time: Duration,
) -> (AssociationError, usize, Duration) {
    assert_eq!(world.tell(0, 1, 10, 100), 10);
    let begin = Instant::now();
    while begin.elapsed() < time {
        sleep(MS(500)).await;
        world.check();
    }
    let failures = &world.nodes[0].life().failures;
    let waits = failures.iter().map(|(_, _, _, retry_in)| *retry_in).min();
    (failures[0].2.clone(), failures.len(), waits.expect("a failure"))
}

/// Asserts that there was at most one dial in five seconds after the first one.
fn no_storm(count: usize, wait: Duration, time: Duration) {
    assert!(wait >= SECS(5), "the next dial {wait:?} later");
    assert!(count as u64 <= 1 + time.as_secs() / 5, "{count} dials");
}

#[test]
fn row_21_an_acceptor_with_a_bad_certificate_is_refused_for_what_is_wrong_with_it() {
    for case in cases(true) {
        simulate(async || {
            let ca = Ca::new();
            let mut world = lone(&ca);
            let certificate = certificate(&case, &ca).expect("a server has one");
            let network = world.network().clone();
            let _stranger = raw::listen(&network, socket_address(1), &ca, &certificate, ALPN);
            let (error, count, wait) = dial_failures(&mut world, SECS(60)).await;
            println!("row 21: acceptor, {}: {error}; {count} dials a minute", case.0);
            assert_eq!(problem(&error, Side::Us), &case.2);
            no_storm(count, wait, SECS(60));
            let tells = world.nodes[0].life().stats(1).tells();
            assert_eq!((tells.in_flight_frames, tells.acknowledged_frames), (0, 0), "nothing left");
        });
    }
}

#[test]
fn row_24_another_cluster_is_refused_on_both_sides_without_a_storm() {
    simulate(async || {
        let pipe = Pipe { delay: MS(5), ..Pipe::default() };
        let clusters = std::cell::Cell::new(0);
        let mut world = CheckedCluster::quic(24, 2, pipe, move |config| {
            clusters.set(clusters.get() + 1);
            config.cluster(format!("cluster-{}", clusters.get()))
        });
        let (error, count, wait) = dial_failures(&mut world, SECS(60)).await;
        let refusals = &world.nodes[1].life().refusals;
        println!(
            "row 24: cluster: {error} / {}; {count} dials, {} refusals a minute",
            refusals[0],
            refusals.len()
        );
        assert!(matches!(error, AssociationError::Cluster(_)), "{error}");
        assert!(matches!(refusals[0], AssociationError::Cluster(_)), "{}", refusals[0]);
        no_storm(count, wait, SECS(60));
        no_storm(refusals.len(), wait, SECS(60));
        assert_eq!(world.delivered(), 0);
    });
}

#[test]
fn row_24_another_wire_version_is_refused_on_both_sides_without_a_storm() {
    let ca = Ca::new();
    let good = ca.issue(&Claims::default());
    // The node dials a peer of another version.
    simulate(async || {
        let mut world = lone(&ca);
        let network = world.network().clone();
        let _stranger = raw::listen(&network, socket_address(1), &ca, &good, "cluster-quic/2");
        let (error, count, wait) = dial_failures(&mut world, SECS(60)).await;
        println!("row 24: version, dialling: {error}; {count} dials a minute");
        assert!(matches!(error, AssociationError::Version(_)), "{error}");
        no_storm(count, wait, SECS(60));
    });
    // A peer of another version dials the node.
    simulate(async || {
        let world = lone(&ca);
        let mut events = world.nodes[0].life().transport().events();
        let network = world.network().clone();
        let (from, to) = (socket_address(1), socket_address(0));
        let (_endpoint, connected) =
            raw::dial(&network, from, to, &ca, Some(&good), "cluster-quic/2").await;
        let theirs = connected.expect_err("no common application protocol (ALPN)").to_string();
        let error = refused(&mut events).await;
        println!("row 24: version, dialled: {error} / {theirs}");
        assert!(matches!(error, AssociationError::Version(_)), "{error}");
    });
}

/// The oldest nodes know no flow stream. Later ones lack an extension.
#[test]
fn row_24_an_older_release_is_refused_with_the_cause() {
    let ca = Ca::new();
    let good = ca.issue(&Claims::default());
    for (alpn, cause) in [("cluster-quic/1", "0.1.6"), (ALPN, "lacks extension 14")] {
        let check = |error: AssociationError| {
            assert!(
                matches!(&error, AssociationError::Version(why) if why.contains(cause)),
                "{error}"
            );
        };
        let older = |world: &CheckedCluster| {
            let mut hello = hello(world);
            hello.extensions.pop();
            hello
        };
        simulate(async || {
            let mut world = lone(&ca);
            let acceptor = raw::server(world.network(), socket_address(1), &ca, &good, alpn);
            let accepted = older(&world);
            tokio::spawn(async move {
                loop {
                    raw::accept(&acceptor, &accepted).await;
                }
            });
            check(dial_failures(&mut world, SECS(1)).await.0);
        });
        simulate(async || {
            let world = lone(&ca);
            let mut events = world.nodes[0].life().transport().events();
            let (from, to) = (socket_address(1), socket_address(0));
            let (_endpoint, connected) =
                raw::dial(world.network(), from, to, &ca, Some(&good), alpn).await;
            if let Ok(connection) = connected {
                burst_in(&connection, &older(&world)).await;
            }
            check(refused(&mut events).await);
            assert_eq!(world.delivered(), 0);
        });
    }
}

/// Checks the tests above: the same stranger with a good certificate is accepted.
#[test]
fn row_21_a_good_certificate_of_the_same_make_is_accepted() {
    simulate(async || {
        let mut world = pair(21, Pipe::default());
        world.tell(0, 1, 10, 100);
        world.quiet(SECS(10)).await;
        assert_eq!(world.all_acknowledged(), 10);
    });
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let certificate = ca.issue(&Claims { name: HOST, ..Claims::default() });
        let network = world.network().clone();
        let (from, to) = (socket_address(1), socket_address(0));
        let (_endpoint, connected) =
            raw::dial(&network, from, to, &ca, Some(&certificate), ALPN).await;
        // Send exactly what the refused strangers send.
        burst_in(&connected.unwrap(), &hello(&world)).await;
        let arrived = |world: &CheckedCluster| world.nodes[0].life().sink.total() == 1;
        world.until("its tell", SECS(5), arrived).await;
    });
}
