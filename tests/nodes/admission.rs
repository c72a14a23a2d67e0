//! Who may join: revocation lists, SPIFFE, a shared name, the allow-list and the hook.

use std::time::Duration;

use cluster_quic::certs::Naming;
use cluster_quic::errors::{AssociationError, BindError, CertificateProblem, Side};
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ClusterTransport, Config, ConfigBuilder, Event, Identity, Peer};
use kit::pki::Ca;
use kit::{HOST, Testbed, event, until};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::node::{Node, problem, tell};

const CACHE: &str = "spiffe://example.org/cache";

fn spiffe(config: ConfigBuilder) -> ConfigBuilder {
    config.naming(Naming::Spiffe)
}

async fn dial_error(from: &Node, to: &Node) -> AssociationError {
    let mut events = from.events();
    from.to(to).tell(tell(0)).unwrap();
    let failed = |event: &Event| match event {
        Event::DialFailed { error, .. } => Some(error.clone()),
        _ => None,
    };
    event(&mut events, failed).await
}

/// Checks that `strict` refuses `other`, whichever of them dials. Returns its reason.
async fn refuses(strict: &Node, other: &Node, expected: CertificateProblem) -> String {
    assert_eq!(problem(&dial_error(other, strict).await, Side::Peer), expected);
    let error = dial_error(strict, other).await;
    assert_eq!(problem(&error, Side::Us), expected);
    sleep(Duration::from_secs(20)).await;
    assert!(strict.sink.is_empty() && other.sink.is_empty());
    error.to_string()
}

#[tokio::test(start_paused = true)]
async fn a_new_crl_disconnects_the_revoked_peer_and_no_other() {
    revokes(Ca::revoke).await;
    revokes(Ca::revoke_in_version_1).await;
}

async fn revokes(revoke: fn(&Ca, u64) -> String) {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let leaves =
        [1_u64, 2, 3].map(|n| ca.issue(&[HOST], |leaf| leaf.serial_number = Some(n.into())));
    let [mut strict, revoked, good] =
        leaves.each_ref().map(|leaf| bed.node(&leaf.load(&ca.pem()).unwrap(), |c| c));
    strict.connect(&revoked).await;
    strict.connect(&good).await;
    let bundle = ca.pem() + &revoke(&ca, 2) + &ca.revoke(9);
    strict.renew(&leaves[0].load(&bundle).unwrap()).unwrap();
    assert_eq!(problem(&strict.down().await, Side::Us), CertificateProblem::Revoked);
    refuses(&strict, &revoked, CertificateProblem::Revoked).await;
    assert!(strict.to(&good).is_connected());
    assert!(leaves[0].load(&bundle.replace("END X509", "")).is_err());
    let own = leaves[1].load(&bundle).unwrap_err().to_string();
    assert!(own.contains("revoked"), "{own}");
}

#[test]
fn a_crl_reaches_intermediates_in_the_bundle_and_no_other_ca_of_its_name() {
    let serial = |params: &mut rcgen::CertificateParams| params.serial_number = Some(2_u64.into());
    let (old, new) = (Ca::new("ca"), Ca::new("ca"));
    let middle = old.intermediate(serial);
    let bundle = [old.pem(), new.pem(), middle.pem(), old.revoke(2)].concat();
    let error = middle.issue(&[HOST], |_| {}).load(&bundle).unwrap_err().to_string();
    assert!(error.contains("revoked"), "{error}");
    let namesake = new.issue(&[HOST], serial).load(&bundle).unwrap();
    assert!(namesake.check_handshake().is_ok() && namesake.warnings().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_exact_name_on_the_allow_list_admits_no_wildcard() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let strict = bed.node(&ca.identity(&[HOST]), |c| c.allow(["DB.x.test"]));
    let [any, db] =
        ["*.x.test", "db.x.test"].map(|name| bed.node(&ca.identity(&[HOST, name]), |c| c));
    refuses(&strict, &any, CertificateProblem::NotAllowed).await;
    db.connect(&strict).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_on_spiffe_certificates_loses_nothing_when_they_and_their_ca_are_rotated() {
    let (old, new, bed) = (Ca::new("old"), Ca::new("new"), Testbed::new(Pipe::default()));
    let nodes = [(); 3].map(|()| bed.node(&old.identity(&[CACHE]), spiffe));
    let both = old.pem() + &new.pem();
    let mut sent = 0;
    for (ca, bundle) in [(&old, &both), (&new, &both), (&new, &new.pem())] {
        for node in &nodes {
            node.renew(&ca.issue(&[CACHE], |_| {}).load(bundle).unwrap()).unwrap();
            for n in 0..3 {
                nodes[n].to(&nodes[(n + 1) % 3]).tell(tell(sent)).unwrap();
            }
            sent += 1;
            sleep(Duration::from_secs(2)).await;
        }
    }
    for n in 0..3 {
        assert_eq!(nodes[(n + 1) % 3].numbers(&nodes[n]), Vec::from_iter(0..sent));
    }
    assert!(nodes[0].renew(&new.identity(&[HOST])).is_err());
}

#[tokio::test(start_paused = true)]
async fn spiffe_admits_only_the_same_workload_or_the_listed_ones_of_its_trust_domain() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let lenient = |id| bed.node(&ca.identity(&[id]), |c| spiffe(c).authorize(|_| true));
    let strict = bed.node(&ca.identity(&[CACHE]), spiffe);
    let billing = lenient("spiffe://example.org/billing");
    let reason = refuses(&strict, &billing, CertificateProblem::NotAllowed).await;
    assert!(reason.contains("example.org/billing is another workload"), "{reason}");
    let foreign = dial_error(&lenient(CACHE), &lenient("spiffe://example.com/cache")).await;
    assert!(foreign.to_string().contains("another trust domain"), "{foreign}");

    let listed =
        bed.node(&ca.identity(&[CACHE]), |c| spiffe(c).allow(["spiffe://example.org/cache/*"]));
    refuses(&listed, &lenient("spiffe://example.org/cache-2"), CertificateProblem::NotAllowed)
        .await;
    let peer = listed.connect(&lenient("spiffe://example.org/cache/7")).await;
    assert_eq!(peer.identity().unwrap().spiffe_id(), Some("spiffe://example.org/cache/7"));
}

#[tokio::test]
async fn a_certificate_that_does_not_suit_the_naming_is_refused_at_the_start() {
    let ca = Ca::new("ca");
    let bind = |naming, identity: Identity| {
        ClusterTransport::bind(Config::builder("sys").naming(naming).build().unwrap(), &identity)
            .unwrap_err()
    };
    for names in [
        &[HOST][..],
        &["spiffe://example.org"],
        &[CACHE, "https://example.org/"],
        &["spiffe://example.org/a/../b"],
    ] {
        assert!(
            matches!(bind(Naming::Spiffe, ca.identity(names)), BindError::Naming { .. }),
            "{names:?}"
        );
    }
    assert!(matches!(
        bind(Naming::Shared("b.test".into()), ca.identity(&["a.test"])),
        BindError::Naming { .. }
    ));
    let error = bind(Naming::Host, ca.identity(&[CACHE])).to_string();
    assert!(error.to_lowercase().contains("spiffe"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn nodes_with_a_shared_name_connect_and_refuse_other_names() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let shared = |c: ConfigBuilder| c.naming(Naming::Shared("server.dc1.consul".into()));
    let [a, b] = [(); 2].map(|()| bed.node(&ca.identity(&["server.dc1.consul"]), shared));
    a.connect(&b).await;
    let client = bed.node(&ca.identity(&["client.dc1.consul", HOST]), |c| c);
    assert!(dial_error(&a, &client).await.to_string().contains("server.dc1.consul"));
}

#[tokio::test(start_paused = true)]
async fn the_allow_list_and_the_hook_apply_in_both_directions() {
    let policies: [fn(ConfigBuilder) -> ConfigBuilder; 3] = [
        |c| c.allow(["*.db.test"]),
        |c| c.authorize(|peer| peer.names().iter().any(|name| name == "a.db.test")),
        |c| c.authorize(|peer| peer.names()[1] == "a.db.test" || panic!("the hook's own fault")),
    ];
    for policy in policies {
        let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
        let strict = bed.node(&ca.identity(&[HOST]), policy);
        let [web, db] =
            ["web.a.db.test", "a.db.test"].map(|name| bed.node(&ca.identity(&[HOST, name]), |c| c));
        let reason = refuses(&strict, &web, CertificateProblem::NotAllowed).await;
        assert!(reason.contains("web.a.db.test"), "{reason}");
        db.connect(&strict).await;
    }
    for bad in [&[][..], &["db.*.test"], &["spiffe://example.org/*/db"], &[""]] {
        assert!(Config::builder("sys").allow(bad).build().is_err(), "{bad:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn handlers_know_the_sender_s_identity_also_after_it_has_left() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let server = bed.without_handlers(&ca.identity(&[HOST]), |c| c);
    let (seen, mut senders) = mpsc::unbounded_channel::<Peer>();
    let [tells, calls, streams] = [(); 3].map(|()| seen.clone());
    server.on_tell(move |tell| std::future::ready(tells.send(tell.peer().clone()))).unwrap();
    server.on_call("c", move |peer, (): ()| std::future::ready(calls.send(peer).is_ok())).unwrap();
    server
        .on_stream("s", move |stream| {
            std::future::ready(streams.send(stream.peer().clone()).map_err(std::io::Error::other))
        })
        .unwrap();
    let client = bed.node(&ca.identity(&[HOST, "urn://client"]), |c| c);
    let peer = client.peer(server.address()).unwrap();
    peer.tell(tell(0)).unwrap();
    peer.call::<bool>("c", &()).await.unwrap();
    let stream = peer.open_stream("s").await.unwrap();
    until("three handlers", || senders.len() == 3).await;
    drop(stream);
    client.shutdown(Duration::from_secs(1)).await;
    sleep(Duration::from_secs(1)).await;
    while let Ok(sender) = senders.try_recv() {
        assert!(!sender.is_connected());
        assert_eq!(sender.identity().unwrap().uris(), ["urn://client"]);
    }
}

fn of_domain(domain: &str) -> impl FnOnce(&mut rcgen::CertificateParams) {
    let uri = format!("spiffe://{domain}").try_into().unwrap();
    |ca| ca.subject_alt_names.push(rcgen::SanType::URI(uri))
}

#[tokio::test(start_paused = true)]
async fn a_federated_ca_cannot_issue_our_ids() {
    let key = || rcgen::KeyPair::generate().unwrap();
    let upstream = Ca::new("upstream");
    let policies: [fn(ConfigBuilder) -> ConfigBuilder; 2] = [spiffe, |c| c.allow([CACHE])];
    for (root, policy) in [None, Some(&upstream)].into_iter().flat_map(|r| policies.map(|p| (r, p)))
    {
        let [ours, partner] =
            ["example.org", "partner.org"].map(|name| Ca::with(name, key(), root, of_domain(name)));
        let bundle = root.map_or(ours.pem() + &partner.pem(), Ca::pem);
        let load = |ca: &Ca| {
            let below = ca.intermediate(|_| {});
            let leaf = below.issue(&[HOST, CACHE], |_| {}).with(&below).with(ca);
            leaf.load(&bundle).unwrap()
        };
        assert_eq!(load(&ours).warnings(), [""; 0]);
        let bed = Testbed::new(Pipe::default());
        let [strict, good, rogue] = [&ours, &ours, &partner].map(|ca| bed.node(&load(ca), policy));
        let reason = refuses(&strict, &rogue, CertificateProblem::NotAllowed).await;
        assert!(reason.contains("another SPIFFE trust domain"), "{reason}");
        good.connect(&strict).await;
    }
}

#[test]
fn a_second_ca_without_a_trust_domain_is_a_warning() {
    let (ours, partner) = (Ca::new("ours"), Ca::new("partner"));
    let bundle = ours.pem() + &partner.pem();
    let identity = ours.issue(&[CACHE], |_| {}).load(&bundle).unwrap();
    assert!(matches!(identity.warnings(), [one] if one.contains("CN=partner names no SPIFFE")));
    assert_eq!(ours.issue(&[HOST], |_| {}).load(&bundle).unwrap().warnings(), [""; 0]);
}

#[test]
fn a_uri_name_constraint_is_named_as_unsupported() {
    let permitted = b"\x30\x11\xa0\x0f\x30\x0d\x86\x0bexample.org".to_vec();
    let constraint = rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 30], permitted);
    let key = rcgen::KeyPair::generate().unwrap();
    let ca = Ca::with("ca", key, None, |ca| ca.custom_extensions.push(constraint));
    let error = ca.issue(&[CACHE], |_| {}).load(&ca.pem()).unwrap_err().to_string();
    assert!(error.contains("CN=ca has a name constraint on URIs, which is unsupported"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_allow_entry_matches_as_meant_or_is_named() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let peer = bed.node(&ca.identity(&[HOST, "a.cache.internal", "::1", CACHE]), |c| c);
    for entry in ["*.cache.internal.", "A.cache.internal.", "[::1]", "spiffe://example.org/*"] {
        assert_eq!(Config::builder("s").allow([entry]).build().unwrap().warnings(), [""; 0]);
        bed.node(&ca.identity(&[HOST]), |c| c.allow([entry])).connect(&peer).await;
    }
    for entry in [
        "spiffe://example.org/cache/",
        "spiffe://example.org",
        "spiffe://Example.org/cache",
        "SPIFFE://example.org/cache",
        "spiffe://example.org//cache",
        "spiffe://example.org/a,spiffe://example.org/b",
        "spife://example.org/cache",
        "*.10.0.0.1",
    ] {
        let config = spiffe(Config::builder("s")).allow([CACHE, entry]).build().unwrap();
        assert!(matches!(config.warnings(), [one] if one.contains(entry)), "{entry}");
    }
    let node = bed.node(&ca.identity(&[CACHE]), spiffe);
    let warnings = node.set_allow_list([CACHE, "spiffe://partner.org/*"]).unwrap();
    assert!(matches!(&warnings[..], [one] if one.contains("another trust domain")));
}

#[test]
fn a_pasted_allow_entry_is_named_with_its_cure() {
    for (entry, cure) in [
        ("akka.quic://demo@a.internal:4400", "only its host"),
        ("akka.tcp://demo@10.0.0.1:4400", "only its host"),
        ("quic://a.internal:4400", "only its host"),
        ("::ffff:10.0.0.1", "without `::ffff:`"),
        ("https://example.org/a,https://example.org/b", "without commas"),
        ("a.internal:4400", "without a port"),
        ("demo@a.internal:4400", "without a port"),
        ("DNS:a.internal", "`DNS:`"),
        ("IP Address:10.0.0.1", "`DNS:`"),
        ("URI:spiffe://example.org/cache", "`URI:`"),
        ("\"spiffe://example.org/cache\"", "without quotes"),
        ("DNS:a.internal,URI:https://example.org/a", "one URI alone"),
        ("https://example.org/a,", "without commas"),
    ] {
        let said = match Config::builder("s").allow([entry]).build() {
            Ok(config) => config.warnings().concat(),
            Err(error) => error.to_string(),
        };
        assert!(said.contains(cure), "{entry}: {said}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wildcard_admits_dots_in_a_segment_but_no_way_out_of_its_path() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let node = |uri: &str| bed.node(&ca.identity(&[HOST, uri]), |c| c);
    let strict = || bed.node(&ca.identity(&[HOST]), |c| c.allow([format!("{CACHE}/*")]));
    strict().connect(&node(&format!("{CACHE}/a..b"))).await;
    for path in ["../db", "..%2Fdb"] {
        let error = dial_error(&strict(), &node(&format!("{CACHE}/{path}"))).await;
        assert!(error.to_string().contains("not authorized"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_allow_list_judges_live_peers() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let mut strict = bed.node(&ca.identity(&[HOST]), |c| c);
    let [a, b] = ["a.test", "b.test"].map(|name| bed.node(&ca.identity(&[HOST, name]), |c| c));
    let (from_a, to_b) = (a.connect(&strict).await, strict.connect(&b).await);
    assert!(strict.set_allow_list(["a.*"]).is_err());
    strict.set_allow_list(["b.test"]).unwrap();
    from_a.tell(tell(0)).unwrap();
    assert_eq!(problem(&strict.down().await, Side::Us), CertificateProblem::NotAllowed);
    sleep(Duration::from_secs(20)).await;
    assert!(strict.sink.is_empty());
    assert!(to_b.is_connected() && to_b.stats().associations == 1);

    strict.set_allow_list(["a.test"]).unwrap();
    from_a.flush().await.unwrap();
    assert!(!to_b.is_connected());
}

#[tokio::test(start_paused = true)]
async fn reauthorize_asks_the_hook_and_ends_streams_on_replaced_connections() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use tokio::io::AsyncReadExt;

    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let admits = Arc::new(AtomicBool::new(true));
    let answer = Arc::clone(&admits);
    let strict = bed.node(&ca.identity(&[HOST]), |c| c.authorize(move |_| answer.load(Relaxed)));
    strict
        .on_stream("held", async |_stream| std::future::pending::<std::io::Result<()>>().await)
        .unwrap();
    let other = bed.node(&ca.identity(&[HOST]), |c| c);
    let peer = other.connect(&strict).await;
    let mut stream = peer.open_stream("held").await.unwrap();
    other.renew(&ca.identity(&[HOST])).unwrap();
    until("a new connection", || peer.stats().associations == 2).await;

    admits.store(false, Relaxed);
    strict.reauthorize();
    let read = tokio::time::timeout(Duration::from_millis(500), stream.read_u8()).await;
    assert!(read.expect("the stream ends").is_err());
    assert!(!peer.is_connected());
}
