//! Random hierarchies of CAs with CRLs, judged by a node and by `openssl verify`.
//!
//! This is a program of its own, because each new process briefly holds the sockets of all other tests.

use std::fs;
use std::process::Command;

use cluster_quic::errors::{AssociationError, CertificateProblem, Side};
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Event, RemoteTell};
use kit::pki::{Ca, Leaf};
use kit::{Folder, HOST, Testbed};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

/// Few, so that they collide. 128 needs a leading zero in DER.
const SERIALS: [u64; 4] = [1, 2, 128, u64::MAX];

struct Random(SplitMix64);

impl Random {
    fn below(&mut self, n: usize) -> usize {
        (self.0.next_u64() % n as u64) as usize
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn key(&mut self) -> KeyPair {
        let kinds = [
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ECDSA_P521_SHA512,
            &rcgen::PKCS_ED25519,
        ];
        KeyPair::generate_for(self.pick(&kinds)).unwrap()
    }

    fn serial(&mut self) -> impl FnOnce(&mut CertificateParams) + use<> {
        let serial = self.pick(&SERIALS);
        move |params| params.serial_number = Some(serial.into())
    }

    fn spelling(&mut self, name: &str) -> DnValue {
        let spellings = [name.into(), name.to_uppercase(), format!(" {}", name.replace(' ', "  "))];
        let text = spellings[self.below(3)].clone();
        match self.below(3) {
            0 => DnValue::Utf8String(text),
            1 => DnValue::PrintableString(text.try_into().unwrap()),
            _ => DnValue::BmpString(text.try_into().unwrap()),
        }
    }
}

/// A CA with all its keys, and its one CRL.
struct Authority {
    keys: Vec<Ca>,
    crl: String,
    /// The intermediates above it.
    above: String,
}

impl Authority {
    fn new(random: &mut Random, name: &str, parent: Option<&Self>) -> Self {
        let issuer = parent.map(|parent| &parent.keys[random.below(parent.keys.len())]);
        let count = if parent.is_some() { 1 + random.below(2) } else { 1 };
        let keys: Vec<_> =
            (0..count).map(|_| Ca::with(name, random.key(), issuer, random.serial())).collect();
        let odds = if parent.is_some() { 2 } else { 6 };
        let revoked: Vec<_> = SERIALS.into_iter().filter(|_| random.below(odds) == 0).collect();
        let spelling = random.spelling(name);
        let crl = keys[random.below(count)]
            .crl(revoked, |params| params.distinguished_name.push(DnType::CommonName, spelling));
        let above = parent.zip(issuer).filter(|(_, ca)| !ca.is_root());
        let above = above.map(|(parent, ca)| ca.pem() + &parent.above).unwrap_or_default();
        Self { keys, crl, above }
    }

    fn issue(&self, random: &mut Random) -> Leaf {
        let ca = &self.keys[random.below(self.keys.len())];
        let mut leaf = ca.issue(&[HOST], random.serial());
        if !ca.is_root() {
            leaf.chain += &(ca.pem() + &self.above);
        }
        leaf
    }
}

/// Two roots, each with up to two levels below it. Names repeat only under different roots.
fn hierarchy(random: &mut Random) -> Vec<Authority> {
    let mut all = Vec::new();
    for root in ["the root", random.pick(&["the root", "other root"])] {
        all.push(Authority::new(random, root, None));
        for name in ["upper ca", "lower ca"].into_iter().take(random.below(3)) {
            all.push(Authority::new(random, name, all.last()));
        }
    }
    all
}

/// Whether openssl finds the leaf or one of its CAs revoked. `None` if it has another objection.
fn openssl_revokes(all: &[Authority], leaf: &Leaf) -> Option<bool> {
    let dir = Folder::new();
    let cas = |roots: bool| -> String {
        all.iter()
            .flat_map(|one| &one.keys)
            .filter(|ca| ca.is_root() == roots)
            .map(Ca::pem)
            .collect()
    };
    let crls: String = all.iter().map(|one| &*one.crl).collect();
    let untrusted = leaf.chain.clone() + &cas(false);
    for (name, text) in [("roots", cas(true) + &crls), ("rest", untrusted)] {
        fs::write(dir.join(name), text).unwrap();
    }
    let arguments = "verify -crl_check_all -extended_crl -no_check_time -no-CApath -no-CAstore -CAfile roots -untrusted rest rest";
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(&*dir).output();
    let output = output.expect("this test needs the program openssl");
    let revoked = String::from_utf8_lossy(&output.stderr).contains("certificate revoked");
    (output.status.success() || revoked).then_some(revoked)
}

#[tokio::test(start_paused = true)]
async fn a_node_agrees_with_openssl_or_warns() {
    let seeds = std::env::var("CLUSTER_QUIC_SEEDS").map_or(100, |seeds| seeds.parse().unwrap());
    let (mut agreed, mut warned, mut undecided) = ([0; 2], 0, 0);
    for seed in 0..seeds {
        let random = &mut Random(SplitMix64::seed_from_u64(seed));
        let all = hierarchy(random);
        let leaf = all[random.below(all.len())].issue(random);
        let Some(expected) = openssl_revokes(&all, &leaf) else {
            undecided += 1;
            continue;
        };

        let (own_ca, bed) = (Ca::new("own"), Testbed::new(Pipe::default()));
        let (mut bundle, is_complete) = (own_ca.pem(), random.below(3) > 0);
        for one in &all {
            let known = one.keys.iter().filter(|ca| ca.is_root() || is_complete);
            bundle += &(known.map(Ca::pem).collect::<String>() + &one.crl);
        }
        let identity = own_ca.issue(&[HOST], |_| {}).load(&bundle).unwrap();
        assert!(!is_complete || identity.warnings().is_empty(), "seed {seed}");
        let mut judge = bed.node(&identity, |c| c);
        let peer = bed.node(&leaf.load(&own_ca.pem()).unwrap(), |c| c);
        let (from, to) = random.pick(&[(&judge, &peer), (&peer, &judge)]);
        from.to(to).tell(RemoteTell::new("/user/target", "number", [0])).unwrap();
        let refused = judge.event(|event| match event {
            Event::PeerUp { .. } => Some(false),
            Event::DialFailed { error, .. } | Event::IncomingRefused { error, .. } => {
                let AssociationError::Certificate(failure) = error else {
                    panic!("seed {seed}: {error}")
                };
                assert_eq!(
                    (failure.by, &failure.problem),
                    (Side::Us, &CertificateProblem::Revoked),
                    "seed {seed}"
                );
                Some(true)
            }
            _ => None,
        });
        if refused.await == expected {
            agreed[usize::from(expected)] += 1;
        } else {
            assert!(expected, "seed {seed}: refused, though openssl admits it");
            assert!(!identity.warnings().is_empty(), "seed {seed}: admitted in silence");
            warned += 1;
        }
    }
    println!("admitted and revoked by both: {agreed:?}; {warned} warned of; {undecided} undecided");
    assert!(agreed.iter().all(|count| *count > seeds / 5));
}
