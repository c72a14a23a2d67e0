//! Tests handshakes, derived secrets and the dates of certificates.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use quinn::{ConnectionError, Endpoint};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, NamedGroup, ProtocolVersion, ServerConfig};

use super::*;
use crate::identity::dev_certs::DevCa;

const ALPN: &[u8] = b"test/1";
const NAMES: &[&str] = &["localhost", "127.0.0.1"];
const HOUR: Duration = Duration::from_secs(3600);

fn clock() -> WallClock {
    WallClock::default()
}

#[tokio::test]
async fn the_acceptor_takes_the_highest_version_that_both_speak() {
    let identity = DevCa::new("one").unwrap().identity(NAMES).unwrap();
    let server =
        identity.server_config(&[b"test/3", b"test/2", b"test/1"], &clock(), None).unwrap();
    let client = identity.client_config(&[b"test/1", b"test/2"], &clock(), None).unwrap();
    let seen = handshake(server, client).await;
    assert_eq!(seen.acceptor.unwrap(), Some(b"test/2".to_vec()));
}

/// Somebody has made a CA again under its old name. So the issuer is known, but its signature is wrong.
#[tokio::test]
async fn another_ca_with_the_name_of_a_trusted_one_is_refused_by_either_side() {
    let good = namesake();
    let bad = namesake();
    let identity = |issuer: &(String, rcgen::Issuer<'_, rcgen::KeyPair>)| {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let chain = params.signed_by(&key, &issuer.1).unwrap().pem();
        let key = key.serialize_pem();
        Identity::from_pem(chain.as_bytes(), key.as_bytes(), good.0.as_bytes()).unwrap()
    };
    let (good, bad) = (identity(&good), identity(&bad));
    let seen = connect(&bad, &good).await;
    assert_refusal(&seen.dialer, &seen.acceptor.unwrap_err());
    let seen = connect(&good, &bad).await;
    assert_refusal(&seen.acceptor.unwrap_err(), &seen.dialer);
}

/// Runs TLS in memory, because quinn does not report which key exchange was agreed on.
#[test]
fn the_key_exchange_is_hybrid_and_nothing_is_resumed() {
    let ca = DevCa::new("one").unwrap();
    let server = ca.identity(NAMES).unwrap().server_config(&[ALPN], &clock(), None).unwrap();
    let client =
        Arc::new(ca.identity(NAMES).unwrap().client_config(&[ALPN], &clock(), None).unwrap());
    assert!(!client.enable_early_data);
    assert_eq!(server.max_early_data_size, 0);
    let server = Arc::new(server);
    for _ in 0..2 {
        let name = ServerName::try_from("localhost").unwrap();
        let mut dialer = rustls::ClientConnection::new(Arc::clone(&client), name).unwrap();
        let mut acceptor = rustls::ServerConnection::new(Arc::clone(&server)).unwrap();
        while dialer.is_handshaking() || acceptor.is_handshaking() {
            let mut wire = Vec::new();
            dialer.write_tls(&mut wire).unwrap();
            acceptor.read_tls(&mut wire.as_slice()).unwrap();
            acceptor.process_new_packets().unwrap();
            let mut wire = Vec::new();
            acceptor.write_tls(&mut wire).unwrap();
            dialer.read_tls(&mut wire.as_slice()).unwrap();
            dialer.process_new_packets().unwrap();
        }
        assert_eq!(
            dialer.negotiated_key_exchange_group().unwrap().name(),
            NamedGroup::X25519MLKEM768
        );
        assert_eq!(
            dialer.negotiated_cipher_suite(),
            crypto_provider().cipher_suites.first().copied(),
            "the dialer's first choice"
        );
        assert_eq!(dialer.protocol_version(), Some(ProtocolVersion::TLSv1_3));
        assert_eq!(dialer.handshake_kind(), Some(rustls::HandshakeKind::Full));
        assert_eq!(acceptor.peer_certificates().unwrap().len(), 1);
    }
}

#[test]
fn derived_secrets_depend_only_on_the_key_and_the_label() {
    let ca = DevCa::new("one").unwrap();
    let issued = ca.issue(NAMES).unwrap();
    let load = || {
        Identity::from_pem(
            issued.chain.as_bytes(),
            issued.key.as_bytes(),
            ca.certificate().as_bytes(),
        )
        .unwrap()
    };
    let secret = load().derive_secret("stateless reset");
    // Computed with another implementation. A node that is updated must keep its secrets.
    assert_eq!(derive(b"a private key", "label")[..4], [0x78, 0x17, 0xa3, 0x84]);
    assert_eq!(load().derive_secret("stateless reset"), secret);
    assert_ne!(load().derive_secret("connection id"), secret);
    assert_ne!(ca.identity(NAMES).unwrap().derive_secret("stateless reset"), secret);

    // aws-lc's own HKDF gives the same result.
    let mut expected = [0; 32];
    aws_lc_rs::hkdf::Salt::new(aws_lc_rs::hkdf::HKDF_SHA256, DERIVATION_SALT)
        .extract(load().inner.key.secret_der())
        .expand(&[b"stateless reset"], aws_lc_rs::hkdf::HKDF_SHA256)
        .unwrap()
        .fill(&mut expected)
        .unwrap();
    assert_eq!(secret, expected);
}

#[test]
fn dates_are_written_in_iso_form() {
    let epoch = SystemTime::UNIX_EPOCH;
    assert_eq!(iso_utc(epoch), "1970-01-01 00:00 UTC");
    assert_eq!(iso_utc(epoch + Duration::from_secs(1_700_000_000)), "2023-11-14 22:13 UTC");
    assert_eq!(iso_utc(epoch - Duration::from_secs(1)), "1969-12-31 23:59 UTC");
}

/// A CA whose name does not depend on its key, unlike those of [`DevCa`].
fn namesake() -> (String, rcgen::Issuer<'static, rcgen::KeyPair>) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap().pem();
    (certificate, rcgen::Issuer::new(params, key))
}

/// What the two ends of a connection saw.
struct Seen {
    /// The ALPN protocol, if the acceptor accepted the dialler.
    acceptor: Result<Option<Vec<u8>>, ConnectionError>,
    /// Why the dialler's connection has ended.
    dialer: ConnectionError,
}

/// Checks what the side that refused a certificate reports, and what the other side learns.
#[track_caller]
fn assert_refusal(refusing: &ConnectionError, refused: &ConnectionError) {
    for (error, by) in [(refusing, Side::Us), (refused, Side::Peer)] {
        let failure = classify(error).unwrap_or_else(|| panic!("no certificate: {error:?}"));
        assert_eq!((failure.by, failure.problem), (by, CertificateProblem::BadSignature));
    }
}

async fn connect(acceptor: &Identity, dialer: &Identity) -> Seen {
    let server = acceptor.server_config(&[ALPN], &clock(), None).unwrap();
    handshake(server, dialer.client_config(&[ALPN], &clock(), None).unwrap()).await
}

async fn handshake(server: ServerConfig, client: ClientConfig) -> Seen {
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let server = QuicServerConfig::try_from(server).unwrap();
    let server = quinn::ServerConfig::with_crypto(Arc::new(server));
    let server = Endpoint::server(server, loopback).unwrap();
    let client = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(client).unwrap()));
    let dialer = Endpoint::client(loopback).unwrap();

    let acceptor = async {
        let connection = server.accept().await.unwrap().await?;
        let data = connection.handshake_data().unwrap();
        let data = data.downcast::<HandshakeData>().unwrap();
        connection.close(0_u32.into(), b"");
        Ok(data.protocol)
    };
    let dialer = async {
        let connecting =
            dialer.connect_with(client, server.local_addr().unwrap(), "localhost").unwrap();
        match connecting.await {
            Ok(connection) => connection.closed().await,
            Err(error) => error,
        }
    };
    let (acceptor, dialer) =
        tokio::time::timeout(Duration::from_secs(20), async { tokio::join!(acceptor, dialer) })
            .await
            .expect("both sides learn what happened");
    Seen { acceptor, dialer }
}

/// No peer accepts the chain any more when one of its certificates has expired.
#[test]
fn a_chain_is_valid_until_the_first_of_its_certificates_expires() {
    let (ca, issuer) = namesake();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "the intermediate");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let soon = SystemTime::now() + HOUR;
    params.not_after = soon.into();
    let key = rcgen::KeyPair::generate().unwrap();
    let intermediate = params.clone().signed_by(&key, &issuer).unwrap().pem();
    let issuer = rcgen::Issuer::new(params, key);
    let key = rcgen::KeyPair::generate().unwrap();
    let leaf = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &issuer).unwrap().pem();
    // The CA's own date does not count, and neither does what somebody has put behind a `#`.
    let commented = ca.lines().map(|line| format!("# {line}\n")).collect::<String>();
    let bundle = commented + &ca;
    let chain = leaf + &intermediate;
    let key = key.serialize_pem();
    let identity = Identity::from_pem(chain.as_bytes(), key.as_bytes(), bundle.as_bytes()).unwrap();
    let until = identity.not_after();
    assert!(until <= soon && until + Duration::from_secs(2) > soon, "{until:?}");
}

/// For example the certificate of a CA that has a newer one.
#[test]
fn an_expired_certificate_that_nobody_needs_does_not_end_a_chain() {
    let (ca, issuer) = namesake();
    let mut old = rcgen::CertificateParams::default();
    old.distinguished_name.push(rcgen::DnType::CommonName, "old");
    (old.not_before, old.not_after) =
        ((SystemTime::now() - 9 * HOUR).into(), (SystemTime::now() - 8 * HOUR).into());
    let old = old.signed_by(&rcgen::KeyPair::generate().unwrap(), &issuer).unwrap().pem();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut leaf = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    leaf.not_before = (SystemTime::now() - HOUR).into();
    let chain = leaf.signed_by(&key, &issuer).unwrap().pem() + &old;
    let key = key.serialize_pem();
    let identity = Identity::from_pem(chain.as_bytes(), key.as_bytes(), ca.as_bytes()).unwrap();
    assert!(identity.not_after() > SystemTime::now() + HOUR);
}

#[test]
fn every_date_of_a_certificate_is_one_that_windows_has() {
    let shown = |seconds| iso_utc(system_time(ASN1Time::from_timestamp(seconds).unwrap()));
    // Go's zero time, and the date for "no expiry" of RFC 5280.
    assert_eq!(shown(-62_135_596_800), "1601-01-01 00:00 UTC");
    assert_eq!(shown(253_402_300_799), "9999-12-31 23:59 UTC");
    assert_eq!(shown(-60), "1969-12-31 23:59 UTC");
}
