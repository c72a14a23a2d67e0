//! Whom a node refuses for its certificate, what each side is told, and how soon; over real sockets.

use std::time::{Duration, Instant, SystemTime};

use cluster_quic::errors::{AssociationError, BindError, CertificateProblem, Side};
use cluster_quic::{Address, ClusterTransport, Config, ConfigBuilder, DevCa, Event, Identity};
use kit::{HOST, until};

use crate::node::{self, DAY, Node, problem, tell};

/// On a busy machine; without a wait for the next dial or for a timeout.
const SOON: Duration = Duration::from_secs(10);

fn config() -> ConfigBuilder {
    Config::builder("test").dial_timeout(SOON * 3)
}

fn node(identity: &Identity) -> Node {
    Node::bind(config(), identity)
}

fn identity(issuer: &DevCa, trusted: &[&DevCa]) -> Identity {
    node::identity(issuer, trusted, 30 * DAY)
}

/// Lets `dialler` send to `address`, which leads to `acceptor`. Returns what each of them says of the other, and
/// checks that it is said soon, and not in a storm.
async fn refusal_at(
    dialler: &mut Node,
    acceptor: &mut Node,
    address: &Address,
) -> (AssociationError, AssociationError) {
    let begin = Instant::now();
    dialler.tell(address, tell(0)).unwrap();
    let dialled = dialler.event(|event| match event {
        Event::DialFailed { error, retry_in, .. } => Some((error.clone(), *retry_in)),
        Event::PeerUp { .. } => panic!("associated"),
        _ => None,
    });
    let (dialled, retry_in) = dialled.await;
    assert!(retry_in >= Duration::from_secs(5), "the next attempt comes in {retry_in:?}");
    let accepted = acceptor.event(|event| match event {
        Event::IncomingRefused { error, .. } => Some(error.clone()),
        Event::PeerUp { .. } => panic!("associated"),
        _ => None,
    });
    let accepted = accepted.await;
    assert!(begin.elapsed() < SOON, "{:?}", begin.elapsed());
    (dialled, accepted)
}

async fn refusal(dialler: &mut Node, acceptor: &mut Node) -> (AssociationError, AssociationError) {
    let address = acceptor.address().clone();
    refusal_at(dialler, acceptor, &address).await
}

#[tokio::test]
async fn a_stranger_s_ca() {
    let (ours, theirs) = (DevCa::new("ours").unwrap(), DevCa::new("theirs").unwrap());
    let (mut a, mut b) = (node(&identity(&ours, &[&ours])), node(&identity(&theirs, &[&theirs])));
    // The dialler judges first.
    let (dialled, accepted) = refusal(&mut a, &mut b).await;
    assert_eq!(problem(&dialled, Side::Us), CertificateProblem::UnknownIssuer);
    assert_eq!(problem(&accepted, Side::Peer), CertificateProblem::UnknownIssuer);
}

#[tokio::test]
async fn what_the_peer_has_shown_can_be_looked_at() {
    let ca = DevCa::new("ours").unwrap();
    let a = node(&ca.identity(&[HOST]).unwrap());
    let theirs = ca.identity(&[HOST, "b.test"]).unwrap();
    let b = Node::bind(config().tell_lanes(3).stream_window(128 * 1024), &theirs);
    let peer = a.to(&b);
    assert_eq!(peer.connection(), None);
    peer.connect().await.unwrap();
    let shown = peer.connection().expect("connected");
    assert_eq!(shown.remote, Some(([127, 0, 0, 1], b.address().port()).into()));
    assert_eq!(shown.certificates.len(), 1);
    let parsed = x509_parser::parse_x509_certificate(&shown.certificates[0]).unwrap().1;
    let names = parsed.subject_alternative_name().unwrap().unwrap().value.general_names.len();
    assert_eq!(names, 2, "theirs, not ours");
    assert_eq!(shown.protocol, "cluster-quic/1");
    assert_eq!((shown.tell_lanes, shown.stream_window), (3, 128 * 1024));
    b.shutdown(Duration::from_secs(5)).await;
    until("no connection, nothing shown", || peer.connection().is_none()).await;
}

#[tokio::test]
async fn an_acceptor_that_does_not_know_the_dialler_s_ca() {
    let (old, new) = (DevCa::new("old").unwrap(), DevCa::new("new").unwrap());
    let mut a = node(&identity(&old, &[&old, &new]));
    let mut b = node(&identity(&new, &[&new]));
    let (dialled, accepted) = refusal(&mut a, &mut b).await;
    assert_eq!(problem(&dialled, Side::Peer), CertificateProblem::UnknownIssuer);
    assert_eq!(problem(&accepted, Side::Us), CertificateProblem::UnknownIssuer);
}

#[tokio::test]
async fn several_cas_at_once_as_in_a_migration() {
    let (old, new) = (DevCa::new("old").unwrap(), DevCa::new("new").unwrap());
    let a = node(&identity(&old, &[&old, &new]));
    let b = node(&identity(&new, &[&old, &new]));
    a.tell(b.address(), tell(0)).unwrap();
    a.flush(b.address()).await.unwrap();
}

/// The certificate of one node has expired by the clock of the other.
#[tokio::test]
async fn an_expired_certificate() {
    let ca = DevCa::new("ca").unwrap();
    let (short, long) = [DAY, 30 * DAY].map(|life| node::identity(&ca, &[&ca], life)).into();
    let ahead = || Node::bind(config().wall_clock(|| SystemTime::now() + 2 * DAY), &long);
    let (dialled, accepted) = refusal(&mut node(&short), &mut ahead()).await;
    assert_eq!(problem(&dialled, Side::Peer), CertificateProblem::Expired);
    assert_eq!(problem(&accepted, Side::Us), CertificateProblem::Expired);
    let (dialled, accepted) = refusal(&mut ahead(), &mut node(&short)).await;
    assert_eq!(problem(&dialled, Side::Us), CertificateProblem::Expired);
    assert_eq!(problem(&accepted, Side::Peer), CertificateProblem::Expired);
}

/// The node advertises a name that its certificate covers, and is dialled by its IP address.
#[tokio::test]
async fn a_name_that_the_certificate_does_not_cover() {
    let ca = DevCa::new("ca").unwrap();
    let mut a = node(&ca.identity(&[HOST]).unwrap());
    let name = "node-b.example";
    let mut b = Node::bind(config().advertise_host(name), &ca.identity(&[name]).unwrap());
    let dialled_as = Address::new("test", HOST, b.address().port()).unwrap();
    let (dialled, accepted) = refusal_at(&mut a, &mut b, &dialled_as).await;
    assert_eq!(problem(&dialled, Side::Us), CertificateProblem::NameMismatch);
    assert!(dialled.to_string().contains(name), "{dialled}");
    assert_eq!(problem(&accepted, Side::Peer), CertificateProblem::NameMismatch);
}

#[tokio::test]
async fn a_node_does_not_advertise_what_its_certificate_does_not_cover() {
    let ca = DevCa::new("ca").unwrap();
    let config = Config::builder("test").advertise_host("victim.example").build().unwrap();
    match ClusterTransport::bind(config, &ca.identity(&[HOST]).unwrap()) {
        Err(BindError::OwnName { address, mismatch, .. }) => {
            assert_eq!(address.host(), "victim.example");
            assert!(mismatch.to_string().contains(HOST), "{mismatch}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_port_in_use_is_a_typed_error() {
    let ca = DevCa::new("ca").unwrap();
    let identity = ca.identity(&[HOST]).unwrap();
    let a = node(&identity);
    let bind = ([127, 0, 0, 1], a.address().port()).into();
    match ClusterTransport::bind(Config::builder("test").bind(bind).build().unwrap(), &identity) {
        Err(BindError::Socket { address, .. }) => assert_eq!(address, bind),
        other => panic!("{other:?}"),
    }
    let wildcard = Config::builder("test").bind(([0, 0, 0, 0], 0).into()).build().unwrap();
    match ClusterTransport::bind(wildcard, &identity) {
        Err(error @ BindError::Config(_)) => {
            assert!(error.to_string().contains("advertise"), "{error}")
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn without_a_runtime_is_a_typed_error() {
    let ca = DevCa::new("ca").unwrap();
    let identity = ca.identity(&[HOST]).unwrap();
    let config = Config::builder("test").build().unwrap();
    assert!(matches!(ClusterTransport::bind(config, &identity), Err(BindError::NoRuntime)));
}

#[tokio::test]
async fn a_runtime_of_its_own_carries_everything_and_fails_in_order() {
    let ca = DevCa::new("ca").unwrap();
    let identity = ca.identity(&[HOST]).unwrap();
    let config = |port: u16| {
        let runtime = cluster_quic::Runtime::Dedicated { threads: 1 };
        Config::builder("test").bind(([127, 0, 0, 1], port).into()).runtime(runtime)
    };
    let a = Node::bind(config(0), &identity);
    // A bind that fails gives the runtime back, within this one.
    let taken = ClusterTransport::bind(config(a.address().port()).build().unwrap(), &identity);
    assert!(matches!(taken, Err(BindError::Socket { .. })), "{taken:?}");
    let b = Node::bind(config(0), &identity);
    a.tell(b.address(), tell(0)).unwrap();
    a.flush(b.address()).await.unwrap();
    assert_eq!(b.numbers(&a), [0]);
    assert!(a.shutdown(Duration::from_secs(2)).await.is_clean());
    // b is dropped, as it runs, within this runtime.
}
