//! Nodes with the application's own provider of rustls.

use cluster_quic::certs::KeyLog;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ClusterTransport, Config, Event};
use kit::pki::Ca;
use kit::{HOST, Testbed, event};
use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};

use crate::node::tell;

fn with_suite(suite: SupportedCipherSuite) -> CryptoProvider {
    CryptoProvider { cipher_suites: vec![suite], ..default_provider() }
}

/// Whether the first node can dial the second, and the reverse. Both have renewed their identities before.
async fn connect(providers: [&CryptoProvider; 2]) -> [bool; 2] {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let mut connected = [false; 2];
    for dialler in [0, 1] {
        let nodes = providers
            .map(|one| bed.node(&ca.identity(&[HOST]), |c| c.crypto_provider(one.clone())));
        nodes.iter().for_each(|node| node.renew(&ca.identity(&[HOST])).unwrap());
        let mut events = nodes[dialler].events();
        nodes[dialler].to(&nodes[1 - dialler]).tell(tell(0)).unwrap();
        let outcome = |event: &Event| match event {
            Event::PeerUp { .. } => Some(true),
            Event::DialFailed { error, .. } => {
                assert!(
                    error.is_misconfiguration() && error.kind() == "no_common_algorithm",
                    "{error}"
                );
                Some(false)
            }
            _ => None,
        };
        connected[dialler] = event(&mut events, outcome).await;
    }
    connected
}

#[tokio::test(start_paused = true)]
async fn a_node_negotiates_nothing_but_what_its_provider_has() {
    let [aes_128, aes_256] =
        [cipher_suite::TLS13_AES_128_GCM_SHA256, cipher_suite::TLS13_AES_256_GCM_SHA384]
            .map(with_suite);
    assert_eq!(connect([&aes_256, &default_provider()]).await, [true; 2]);
    assert_eq!(connect([&aes_256, &aes_128]).await, [false; 2]);
    assert_eq!(connect([&aes_256, &aes_256]).await, [true; 2]);
    let chacha = with_suite(cipher_suite::TLS13_CHACHA20_POLY1305_SHA256);
    assert_eq!(connect([&aes_256, &chacha]).await, [false; 2]);
}

/// Only the suite with AES-256 has secrets of 384 bits.
#[tokio::test(start_paused = true)]
async fn a_peer_that_prefers_aes_128_gets_aes_256() {
    let (ca, bed) = (Ca::new("ca"), Testbed::new(Pipe::default()));
    let usual = with_suite(cipher_suite::TLS13_AES_256_GCM_SHA384);
    // This one takes a HelloRetryRequest.
    let retrying = CryptoProvider { kx_groups: vec![kx_group::SECP384R1], ..usual.clone() };
    for (provider, dialler) in [(&usual, 0), (&usual, 1), (&retrying, 0), (&retrying, 1)] {
        let (logged, mut lines) = tokio::sync::mpsc::unbounded_channel();
        let log = KeyLog::new(move |line| drop(logged.send(line.to_owned())));
        let nodes = [
            bed.node(&ca.identity(&[HOST]), |config| config.crypto_provider(provider.clone())),
            bed.node(&ca.identity(&[HOST]), |config| config.key_log(log)),
        ];
        nodes[dialler].connect(&nodes[1 - dialler]).await;
        let hex_digits = lines.recv().await.unwrap().rsplit(' ').next().unwrap().len();
        assert_eq!(4 * hex_digits, 384);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_need_a_key_exchange_in_common() {
    let [p384, x25519] = [kx_group::SECP384R1, kx_group::X25519]
        .map(|group| CryptoProvider { kx_groups: vec![group], ..default_provider() });
    assert_eq!(connect([&p384, &default_provider()]).await, [true; 2]);
    assert_eq!(connect([&p384, &x25519]).await, [false; 2]);
}

#[tokio::test]
async fn an_unusable_provider_is_refused_at_the_start() {
    let usual = cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().unwrap();
    let common = rustls::crypto::CipherSuiteCommon { ..usual.common };
    let only_tcp = Box::leak(Box::new(rustls::Tls13CipherSuite { common, quic: None, ..*usual }));
    let mut distrustful = default_provider();
    distrustful.signature_verification_algorithms.all = &[];
    for (provider, cause) in [
        (with_suite((&*only_tcp).into()), "no TLS 1.3 cipher suite that supports QUIC"),
        (distrustful, "cannot verify this node's certificate chain"),
    ] {
        let config = Config::builder("test").crypto_provider(provider).build().unwrap();
        let error = ClusterTransport::bind(config, &Ca::new("ca").identity(&[HOST])).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

/// No other test of this program may install a default provider.
#[cfg(feature = "ring")]
#[allow(deprecated, reason = "applications still do this")]
#[tokio::test(start_paused = true)]
async fn the_manual_cures_the_panic_of_an_application_with_ring() {
    let page = include_str!("../../docs/troubleshooting.md");
    let panic = std::panic::catch_unwind(|| drop(rustls::ClientConfig::builder())).unwrap_err();
    let message = panic.downcast_ref::<String>().unwrap().trim().lines().next().unwrap();
    assert!(page.contains(message), "{message}");

    assert!(page.contains("rustls::crypto::ring::default_provider().install_default()"));
    rustls::crypto::ring::default_provider().install_default().unwrap();
    drop(rustls::ClientConfig::builder());
    let ring = rustls::crypto::ring::default_provider();
    assert_eq!(connect([&ring, &default_provider()]).await, [true; 2]);
}
