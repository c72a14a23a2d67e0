//! Certificate files as operators have them: each one loads whole, or its fault is named.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_quic::{DevCa, Identity};
use kit::Folder;
use kit::pki::Ca;
use proptest::prelude::*;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, NameConstraints, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// What editors, YAML, JSON, Kubernetes and shells make of PEM.
fn forms(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |bytes: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{pem}").encode_utf16().flat_map(bytes).collect()
    };
    vec![
        ("byte order mark", format!("\u{feff}{pem}").into()),
        ("CRLF", pem.replace('\n', "\r\n").into()),
        ("CR", pem.replace('\n', "\r").into()),
        ("indented", format!("    {}", pem.replace('\n', "\n    ")).into()),
        ("spaces", pem.replace('\n', " ").into()),
        ("one line", pem.replace('\n', "").into()),
        ("JSON", format!("[\"{}\"]", pem.replace('\n', "\\n")).into()),
        ("comments", format!("subject=CN = x\n{pem}# end\n").into()),
        ("UTF-16LE", utf16(u16::to_le_bytes)),
        ("UTF-16BE", utf16(u16::to_be_bytes)),
        ("base64", STANDARD.encode(pem).into()),
    ]
}

fn whole(loaded: Result<Identity, cluster_quic::errors::IdentityError>, form: &str) {
    let identity = loaded.unwrap_or_else(|error| panic!("{form}: {error}"));
    assert_eq!(identity.warnings(), [""; 0], "{form}");
    identity.check_handshake().unwrap_or_else(|error| panic!("{form}: {error}"));
}

#[test]
fn each_form_loads_in_each_file_and_as_the_second_ca_of_a_bundle() {
    let (ca, other) = (Ca::new("ca"), Ca::new("other").pem());
    let (leaf, bundle) = (ca.issue(&["a.test"], |_| {}), ca.pem());
    let plain = [&leaf.chain, &leaf.key, &bundle];
    for slot in 0..3 {
        for (form, bytes) in forms(plain[slot]) {
            let mut files = plain.map(String::as_bytes);
            files[slot] = &bytes;
            whole(Identity::from_pem(files[0], files[1], files[2]), form);
        }
    }
    for (form, bytes) in forms(&bundle).into_iter().filter(|(form, _)| *form != "base64") {
        let both = [other.as_bytes(), &bytes].concat();
        whole(Identity::from_pem(leaf.chain.as_bytes(), leaf.key.as_bytes(), &both), form);
    }
}

#[test]
fn utf_8_that_was_appended_to_utf_16_is_not_lost_in_silence() {
    let ca = Ca::new("ca");
    let leaf = ca.issue(&["a.test"], |_| {});
    let text = format!("\u{feff}{}", ca.pem());
    let mut bundle = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    bundle.extend(ca.revoke(7).bytes());
    let loaded = Identity::from_pem(leaf.chain.as_bytes(), leaf.key.as_bytes(), &bundle);
    let error = loaded.unwrap_err().to_string();
    assert!(error.contains("another encoding"), "{error}");
}

#[test]
fn an_unreadable_part_of_a_bundle_is_named_and_refused_if_it_may_be_a_crl() {
    let (ca, other) = (Ca::new("ca"), Ca::new("other"));
    let leaf = ca.issue(&["a.test"], |_| {});
    let der = CertificateDer::from_pem_slice(other.pem().as_bytes()).unwrap();
    let as_comment = |pem: String| format!("# new {}", pem.replace('\n', " ")).into();
    for (part, remedy, is_refused) in [
        (der.to_vec(), "openssl x509 -inform der", true),
        (STANDARD.encode(other.pem()).into(), "base64 -d", true),
        (other.pem().replace("CERTIFICATE", "PKCS7").into(), "openssl pkcs7", true),
        (other.pem().replace("-----BEGIN", "----BEGIN").into(), "no intact BEGIN line", true),
        (Ca::new("ca").revoke(7).into(), "a CRL cannot be applied", true),
        (as_comment(ca.revoke(7)), "on a comment line", true),
        (as_comment(other.pem()), "on a comment line", false),
        (other.pem().replace("\nM", "\n?").into(), "not valid base64", false),
    ] {
        let bundle = [ca.pem().as_bytes(), &part].concat();
        let loaded = Identity::from_pem(leaf.chain.as_bytes(), leaf.key.as_bytes(), &bundle);
        assert_eq!(loaded.is_err(), is_refused, "{remedy}");
        let said = loaded.map_or_else(|error| error.to_string(), |it| it.warnings().join("\n"));
        assert!(said.contains(remedy) && said.contains("CA bundle"), "{remedy}: {said}");
    }
}

#[cfg(unix)]
#[test]
fn an_endless_file_is_refused_at_once() {
    let error = Identity::from_pem_files("/dev/zero", "/dev/zero", "/dev/zero").unwrap_err();
    assert!(error.to_string().contains("16 MiB"), "{error}");
}

#[test]
fn what_no_peer_would_accept_is_refused_in_words_when_it_is_loaded() {
    type Change = fn(&mut CertificateParams);
    let none: Change = |_| {};
    let critical: Change = |leaf| {
        let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        extension.set_criticality(true);
        leaf.custom_extensions.push(extension);
    };
    let constrained: Change = |ca| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("elsewhere".into())];
        ca.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
    };
    let cases: [(Change, Change, &str); 6] = [
        (none, critical, "critical extension unknown (1.2.3.4)"),
        (none, |leaf| leaf.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "CA:FALSE"),
        (constrained, none, "may not issue"),
        (
            |ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            none,
            "CN=middle does not allow clientAuth",
        ),
        (|ca| ca.not_after = date_time_ymd(2020, 1, 1), none, "CN=middle expired on 2020"),
        (|ca| ca.is_ca = IsCa::ExplicitNoCa, none, "its issuer is not a CA"),
    ];
    let root = Ca::new("root");
    for (of_intermediate, of_leaf, words) in cases {
        let middle = root.intermediate(of_intermediate);
        let mut leaf = middle.issue(&["a.test"], of_leaf);
        leaf.chain += &middle.pem();
        let error = leaf.load(&root.pem());
        let error = error.unwrap_err().to_string();
        assert!(error.contains(words) && !error.contains("Other("), "{words}: {error}");
    }
    let error = root.issue(&["*.test"], none).load(&root.pem()).unwrap_err().to_string();
    assert!(error.contains("two labels"), "{error}");
}

#[test]
fn twenty_that_start_together_share_one_development_ca() {
    let (dir, start) = (Folder::new(), std::sync::Barrier::new(20));
    let start = || {
        start.wait();
        DevCa::load_or_create(dir.join("certs")).unwrap().certificate().to_owned()
    };
    let all = std::thread::scope(|scope| {
        [(); 20].map(|()| scope.spawn(start)).map(|one| one.join().unwrap())
    });
    let stored = fs::read_to_string(dir.join("certs/ca.pem")).unwrap();
    assert!(all.iter().all(|one| *one == stored));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    /// Damage anywhere in the second CA's armour or text: the CA still counts, or a message says that something is wrong.
    #[test]
    fn no_ca_vanishes_in_silence(at: prop::sample::Index, removed in 0..40_usize, inserted in "[ -\"$-:<-~\\n\\r\\t]{0,4}") {
        let (first, second) = (Ca::new("first"), Ca::new("second"));
        let mut text = second.pem();
        let at = at.index(text.len());
        text.replace_range(at..text.len().min(at + removed), &inserted);
        let bundle = first.pem() + &text;
        let loaded = first.issue(&["a.test"], |_| {}).load(&bundle);
        // The damage may have made another valid CA of it, which is accepted as a bundle by itself.
        let reads = |text: &str| first.issue(&["a.test"], |_| {}).load(text).is_ok();
        if loaded.is_ok_and(|identity| identity.warnings().is_empty()) {
            prop_assert!(reads(&text), "{}", text);
        }
    }
}
