//! CRLs: which of them count, and what a reload does with damaged ones.

use std::fs;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_quic::certs::IdentityWatch;
use cluster_quic::errors::{BindError, CertificateProblem, IdentityError, Side};
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Config, Event, Identity, IdentityFiles};
use kit::pki::{Ca, Leaf};
use kit::{Folder, HOST, Testbed, until};
use rcgen::{BasicConstraints, CertificateParams, DnType, DnValue, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

use crate::node::{DAY, Node, problem};

const PERIOD: Duration = Duration::from_millis(20);

fn serial(n: u64) -> impl Fn(&mut CertificateParams) + Copy {
    move |params| params.serial_number = Some(n.into())
}

fn named(name: DnValue) -> impl FnOnce(&mut CertificateParams) {
    |params| params.distinguished_name.push(DnType::CommonName, name)
}

fn is_revoked(leaf: &Leaf, bundle: &str) -> bool {
    leaf.load(bundle).is_err_and(|error| error.to_string().contains("is revoked"))
}

fn der(crl: &str) -> Vec<u8> {
    CertificateRevocationListDer::from_pem_slice(crl.as_bytes()).unwrap().to_vec()
}

#[test]
fn issuer_names_compare_as_rfc_5280_says() {
    let printable = |text: &str| DnValue::PrintableString(text.try_into().unwrap());
    for (name, spelling) in [
        ("my cluster CA", printable("my cluster CA")),
        ("my cluster CA", printable(" MY  Cluster ca ")),
        ("Straße é", DnValue::BmpString("STRASSE E\u{301}".try_into().unwrap())),
        ("my ca", DnValue::UniversalString("my\u{a0}c\u{ad}a".try_into().unwrap())),
    ] {
        let ca = Ca::new(name);
        let bundle = ca.pem() + &ca.crl([2], named(spelling));
        assert!(is_revoked(&ca.issue(&[HOST], serial(2)), &bundle), "{name}");
        assert_eq!(ca.issue(&[HOST], serial(3)).load(&bundle).unwrap().warnings(), [""; 0]);
    }
}

#[test]
fn a_crl_of_no_ca_is_a_warning() {
    let ca = Ca::new("ca");
    let identity = ca.issue(&[HOST], serial(2)).load(&(ca.pem() + &Ca::new("other").revoke(2)));
    assert!(identity.unwrap().warnings()[0].contains("CRL of CN=other belongs to no CA"));
    // The node's own intermediate is known.
    let middle = ca.intermediate(|_| {});
    let leaf = middle.issue(&[HOST], serial(1)).with(&middle);
    assert_eq!(leaf.load(&(ca.pem() + &middle.revoke(2))).unwrap().warnings(), [""; 0]);
}

#[test]
fn a_rekeyed_intermediate_revokes_for_its_old_key() {
    let (root, other_root) = (Ca::new("root"), Ca::new("root"));
    let [old, new, stranger] = [&root, &root, &other_root].map(|ca| ca.intermediate(|_| {}));
    let leaf = old.issue(&[HOST], serial(2)).with(&old);
    assert!(is_revoked(&leaf, &[root.pem(), new.pem(), new.revoke(2)].concat()));
    assert!(is_revoked(&leaf, &[old.pem(), new.pem(), new.revoke(2)].concat()));

    let apart = [root.pem(), other_root.pem(), stranger.pem(), stranger.revoke(2)].concat();
    assert_eq!(leaf.load(&apart).unwrap().warnings(), [""; 0]);
    let unknown_signer = leaf.load(&(root.pem() + &new.revoke(2))).unwrap_err();
    assert!(unknown_signer.to_string().contains("re-keyed"));
}

#[test]
fn a_revoked_intermediate_counts_unless_its_issuer_has_replaced_it() {
    let (root, key) = (Ca::new("root"), KeyPair::generate().unwrap().serialize_pem());
    let copy = |parent: &Ca, number, [from, until]: [i32; 2]| {
        Ca::with("middle", KeyPair::from_pem(&key).unwrap(), Some(parent), |params| {
            serial(number)(params);
            (params.not_before, params.not_after) =
                (date_time_ymd(from, 1, 1), date_time_ymd(until, 1, 1));
        })
    };
    let old = copy(&root, 2, [2010, 2200]);
    let bundle = [root.pem(), old.pem(), root.crl([2, 4], |_| {})].concat();
    let leaf = |ca: &Ca| ca.issue(&[HOST], serial(9)).with(ca);
    leaf(&copy(&root, 3, [2020, 2200])).load(&bundle).unwrap().check_handshake().unwrap();
    let constrained = |params: &mut CertificateParams| {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.not_before = date_time_ymd(2020, 1, 1);
    };
    for (what, ca) in [
        (
            "with new constraints",
            Ca::with("middle", KeyPair::from_pem(&key).unwrap(), Some(&root), constrained),
        ),
        ("revoked too", copy(&root, 4, [2020, 2200])),
        ("older", copy(&root, 3, [2000, 2200])),
        ("expired", copy(&root, 3, [2020, 2021])),
        ("made with the revoked key", copy(&old, 3, [2020, 2200])),
        ("of a namesake of the root", copy(&Ca::new("root"), 3, [2020, 2200])),
    ] {
        assert!(is_revoked(&leaf(&ca), &bundle), "{what}");
    }
}

#[test]
fn no_damage_to_a_crl_admits_the_revoked_node() {
    let ca = Ca::new("ca");
    let (leaf, pem) = (ca.issue(&[HOST], serial(2)), ca.revoke(2));
    let assert_refused = |crl: &[u8], what: String| {
        let bundle = [ca.pem().as_bytes(), crl].concat();
        let loaded = Identity::from_pem(leaf.chain.as_bytes(), leaf.key.as_bytes(), &bundle);
        assert!(loaded.is_err(), "{what}");
    };
    let (der, bare) = (der(&pem), STANDARD.encode(der(&pem)));
    // Anything shorter is a comment.
    for (crl, least) in [(pem.as_bytes(), 1), (&der, 2), (bare.as_bytes(), 60)] {
        (least..=crl.len()).for_each(|len| assert_refused(&crl[..len], format!("cut at {len}")));
    }
    for line in pem.lines() {
        assert_refused(pem.replace(line, "").as_bytes(), format!("without {line}"));
    }
    for at in 0..der.len() {
        let mut flipped = der.clone();
        flipped[at] ^= 1;
        assert_refused(&flipped, format!("a wrong bit at {at}"));
    }
}

#[test]
fn a_crl_applies_as_editors_save_it() {
    let ca = Ca::new("ca");
    let (leaf, crl) = (ca.issue(&[HOST], serial(2)), ca.revoke(2));
    for saved in [crl.replace('\n', "\r\n"), format!("# May\n{crl}# end"), crl.trim().into()] {
        assert!(is_revoked(&leaf, &(ca.pem() + &saved)), "{saved}");
    }
}

#[test]
fn what_a_download_leaves_applies_or_is_refused() {
    let ca = Ca::new("ca");
    let leaf = ca.issue(&[HOST], serial(2));
    assert!(is_revoked(&leaf, &(ca.pem() + &STANDARD.encode(der(&ca.revoke(2))) + "\n")));
    for text in ["<!DOCTYPE html>\n<HTML>404</HTML>\n", "Certificate Revocation List (CRL):\n"] {
        assert!(leaf.load(&(ca.pem() + text)).is_err(), "{text}");
    }
}

#[test]
fn a_signer_without_its_path_is_a_warning() {
    let root = Ca::new("root");
    let above = Ca::with("above", rcgen::KeyPair::generate().unwrap(), Some(&root), |_| {});
    let (signer, leaf) = (above.intermediate(|_| {}), root.issue(&[HOST], |_| {}));
    let bundle = [root.pem(), signer.pem(), signer.revoke(2)].concat();
    assert!(leaf.load(&bundle).unwrap().warnings()[0].contains("does not chain to a root"));
    assert_eq!(leaf.load(&(bundle + &above.pem())).unwrap().warnings(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_crl_is_reported_unless_it_has_a_successor_or_its_ca_is_gone() {
    let (ca, namesake, bed) = (Ca::new("ca"), Ca::new("ca"), Testbed::new(Pipe::default()));
    let leaf = ca.issue(&[HOST], serial(1));
    let (first, second, theirs) = (ca.revoke(8), ca.revoke(9), namesake.revoke(7));
    let full = [ca.pem(), namesake.pem(), first.clone(), second.clone(), theirs.clone()];
    for (without, more, warning) in [
        (&[3][..], String::new(), Some("was removed")),
        (&[4], String::new(), Some("was removed")),
        (&[3], ca.revoke(6), None),
        (&[1, 4], String::new(), None),
    ] {
        let mut node = bed.node(&leaf.load(&full.concat()).unwrap(), |c| c);
        let mut parts = full.clone();
        without.iter().for_each(|part| parts[*part].clone_from(&more));
        node.renew(&leaf.load(&parts.concat()).unwrap()).unwrap();
        let said = node.events_so_far().await.into_iter().find_map(|event| match event {
            Event::IdentityWarning { warning, .. } => Some(warning),
            _ => None,
        });
        assert_eq!(said.is_some(), warning.is_some(), "{without:?}: {said:?}");
        assert!(said.unwrap_or_default().contains(warning.unwrap_or_default()), "{without:?}");
    }
}

#[test]
fn pkcs_7_under_the_label_of_a_certificate_is_named() {
    let signed_data = b"\x30\x0f\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02\xa0\x02\x30\x00";
    let text = STANDARD.encode(signed_data);
    let bundle = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    let error = Ca::new("ca").issue(&[HOST], |_| {}).load(&bundle).unwrap_err().to_string();
    assert!(error.contains("openssl pkcs7 -print_certs"), "{error}");
}

/// A node with serial number 1 that watches its files, and a connected peer with number 2.
struct Watched {
    ca: Ca,
    dir: Folder,
    node: Node,
    peer: Node,
    watch: IdentityWatch,
}

impl Watched {
    async fn new() -> Self {
        let (ca, dir) = (Ca::new("ca"), Folder::new());
        let files = IdentityFiles::new(dir.join("cert"), dir.join("key"), dir.join("ca"));
        let own = ca.issue(&[HOST], serial(1));
        for (path, text) in files.paths().into_iter().zip([own.chain, own.key, ca.pem()]) {
            fs::write(path, text).unwrap();
        }
        let config = || Config::builder("crls").backoff_min(PERIOD).backoff_max(PERIOD);
        let node = Node::bind(config(), &files.load().unwrap());
        let peer = Node::bind(config(), &ca.issue(&[HOST], serial(2)).load(&ca.pem()).unwrap());
        peer.connect(&node).await;
        let watch = node.watch_identity(files, PERIOD);
        Self { ca, dir, node, peer, watch }
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.dir.join("new"), content).unwrap();
        fs::rename(self.dir.join("new"), self.dir.join(file)).unwrap();
    }

    /// The CA, followed by `parts`.
    fn write_bundle(&self, parts: &[&[u8]]) {
        self.write("ca", [self.ca.pem().as_bytes(), &parts.concat()].concat());
    }

    async fn complaint(&mut self) -> String {
        let complaint = |event: &Event| match event {
            Event::IdentityWarning { warning, .. } => Some(warning.clone()),
            Event::IdentityRejected { reason } => Some(reason.clone()),
            _ => None,
        };
        self.node.event(complaint).await
    }

    /// Each content that cannot be used is rejected once.
    async fn rejection(&mut self) -> String {
        let reason = |event: &Event| match event {
            Event::IdentityRejected { reason } => Some(reason.clone()),
            _ => None,
        };
        self.node.event(reason).await
    }

    async fn assert_peer_is_out(&mut self) {
        until("the disconnect", || !self.node.to(&self.peer).is_connected()).await;
        self.node.events_so_far().await;
        self.node.to(&self.peer).tell(crate::node::tell(0)).unwrap();
        assert_eq!(problem(&self.node.refused().await, Side::Us), CertificateProblem::Revoked);
    }
}

#[tokio::test]
async fn an_appended_der_crl_applies() {
    let mut it = Watched::new().await;
    it.write_bundle(&[&der(&it.ca.revoke(9)), &der(&it.ca.revoke(2)), it.ca.revoke(8).as_bytes()]);
    it.assert_peer_is_out().await;
    assert!(it.watch.last_error().is_none());
}

#[tokio::test]
async fn a_damaged_reload_is_reported_and_lifts_no_revocation() {
    let mut it = Watched::new().await;
    let crl = it.ca.revoke(2).into_bytes();
    let cut = &crl[..crl.len() / 2];
    it.write_bundle(&[cut]);
    assert!(it.rejection().await.contains("no end line"));
    tokio::time::sleep(5 * PERIOD).await;
    assert!(it.watch.last_error().unwrap().to_string().contains("no end line"));

    it.write_bundle(&[&crl, cut]);
    assert!(it.rejection().await.contains("no end line"));
    it.assert_peer_is_out().await;
    // The same damage as before, and the working list is gone.
    it.write_bundle(&[cut]);
    assert!(it.rejection().await.contains("no end line"));
    it.assert_peer_is_out().await;

    it.write_bundle(&[]);
    assert!(it.complaint().await.contains("a CRL of CN=ca was removed"));
    it.peer.connect(&it.node).await;
    until("no error", || it.watch.last_error().is_none()).await;
}

#[tokio::test]
async fn a_node_that_is_revoked_too_takes_the_bundle() {
    let mut it = Watched::new().await;
    it.write_bundle(&[it.ca.crl([1, 2], |_| {}).as_bytes()]);
    assert!(it.complaint().await.contains("is revoked"));
    it.assert_peer_is_out().await;
    // The operator takes it back.
    it.write_bundle(&[]);
    it.peer.connect(&it.node).await;
}

#[tokio::test]
async fn crls_apply_beside_a_bad_certificate() {
    let mut it = Watched::new().await;
    it.write("cert", it.ca.issue(&[HOST], |_| {}).chain);
    assert!(it.complaint().await.contains("does not belong"));
    it.write_bundle(&[it.ca.revoke(2).as_bytes()]);
    it.assert_peer_is_out().await;
}

#[tokio::test(start_paused = true)]
async fn an_expired_node_takes_the_bundle() {
    let (ca, dir, bed) = (Ca::new("ca"), Folder::new(), Testbed::new(Pipe::default()));
    let own = ca.issue(&[HOST], |leaf| leaf.not_after = (bed.now() + DAY).into());
    let mut node = bed.node(&own.load(&ca.pem()).unwrap(), |c| c);
    let peer = bed.node(&ca.issue(&[HOST], serial(2)).load(&ca.pem()).unwrap(), |c| c);
    node.connect(&peer).await;
    bed.turn_clock(2 * DAY);
    let files = IdentityFiles::new(dir.join("cert"), dir.join("key"), dir.join("ca"));
    for (path, text) in
        files.paths().into_iter().zip([own.chain, own.key, ca.pem() + &ca.revoke(2)])
    {
        fs::write(path, text).unwrap();
    }
    let error = node.renew_from_files(&files).unwrap_err();
    assert!(matches!(error, BindError::Identity(IdentityError::Expired { .. })), "{error}");
    assert_eq!(problem(&node.down().await, Side::Us), CertificateProblem::Revoked);
}

#[tokio::test(start_paused = true)]
async fn a_revoked_node_takes_a_bundle_from_memory() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let [own, other] = [1, 2].map(|n| ca.issue(&[HOST], serial(n)).load(&ca.pem()).unwrap());
    let (mut node, peer) = (bed.node(&own, |c| c), bed.node(&other, |c| c));
    node.connect(&peer).await;
    let new = own.with_ca_bundle((ca.pem() + &ca.crl([1, 2], |_| {})).as_bytes()).unwrap();
    assert!(new.warnings()[0].contains("is revoked"));
    node.renew(&new).unwrap();
    assert_eq!(problem(&node.down().await, Side::Us), CertificateProblem::Revoked);
}

/// Compares CPU times of this thread, which also runs the nodes. It takes the longest time between two ticks and not the sum, because
/// a busy machine adds refused handshakes.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_large_crl_is_not_parsed_on_the_runtime() {
    let cpu = || {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        Duration::try_from(now).unwrap()
    };
    let mut it = Watched::new().await;
    let crl = it.ca.crl(2..20_000, |_| {});
    let begin = cpu();
    it.ca.issue(&[HOST], serial(1)).load(&(it.ca.pem() + &crl)).unwrap();
    let parsing = cpu() - begin;
    it.write_bundle(&[crl.as_bytes()]);

    let mut revoked = std::pin::pin!(async {
        assert_eq!(problem(&it.node.down().await, Side::Us), CertificateProblem::Revoked);
        it.assert_peer_is_out().await;
    });
    let mut longest = Duration::ZERO;
    let mut is_done = false;
    while !is_done {
        let begin = cpu();
        is_done = tokio::time::timeout(Duration::from_millis(1), &mut revoked).await.is_ok();
        longest = longest.max(cpu() - begin);
    }
    assert!(longest < parsing / 2, "{longest:?} beside {parsing:?}");
}
