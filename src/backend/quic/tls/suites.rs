//! Keeps the policy of a crypto provider that leaves out AES-128-GCM.
//!
//! QUIC protects its Initial packets with that cipher, under keys that anybody can derive (RFC 9001, section 5.2). rustls demands
//! it of the provider, and would then also negotiate it. So the suite is added as the last choice, and a handshake ends before
//! rustls gets a hello that leaves no other choice. quinn does not tell which suite was negotiated, so this reads the hello.

use std::any::Any;
use std::sync::Arc;

use quinn::crypto::{
    ClientConfig, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig,
    Session, UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectError, ConnectionId, Side, TransportError, TransportErrorCode};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::{AlertDescription, CipherSuite, PeerIncompatible};

/// The bytes of a hello before its session id: type, length, version and random (RFC 8446, section 4.1).
const HELLO_PREFIX_BYTES: usize = 1 + 3 + 2 + 32;

/// Adds the suite of Initial packets if `provider` lacks it. Then returns the suites for QUIC that it had before.
pub(super) fn add_initial_suite(provider: &mut Arc<CryptoProvider>) -> Option<Arc<[CipherSuite]>> {
    let for_quic = provider.cipher_suites.iter().filter_map(|suite| suite.tls13()?.quic_suite());
    let permitted: Arc<[_]> = for_quic.map(|quic| quic.suite.common.suite).collect();
    if permitted.contains(&TLS13_AES_128_GCM_SHA256.suite()) {
        return None;
    }
    Arc::make_mut(provider).cipher_suites.push(TLS13_AES_128_GCM_SHA256);
    Some(permitted)
}

/// A client's or server's settings, whose sessions use only the `permitted` suites.
pub(super) struct Restricted<C> {
    pub(super) config: Arc<C>,
    pub(super) permitted: Arc<[CipherSuite]>,
}

impl<C> Restricted<C> {
    fn restrict(&self, session: Box<dyn Session>, peer: Side) -> Box<dyn Session> {
        let permitted = Arc::clone(&self.permitted);
        Box::new(RestrictedSession { session, permitted, peer, hello: Some(Vec::new()) })
    }
}

impl<C: ClientConfig> ClientConfig for Restricted<C> {
    fn start_session(
        self: Arc<Self>,
        version: u32,
        host: &str,
        params: &TransportParameters,
    ) -> Result<Box<dyn Session>, ConnectError> {
        let session = Arc::clone(&self.config).start_session(version, host, params)?;
        Ok(self.restrict(session, Side::Server))
    }
}

impl<C: ServerConfig> ServerConfig for Restricted<C> {
    fn start_session(
        self: Arc<Self>,
        version: u32,
        params: &TransportParameters,
    ) -> Box<dyn Session> {
        self.restrict(Arc::clone(&self.config).start_session(version, params), Side::Client)
    }

    fn initial_keys(&self, version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        self.config.initial_keys(version, id)
    }

    fn retry_tag(&self, version: u32, id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.config.retry_tag(version, id, packet)
    }
}

struct RestrictedSession {
    session: Box<dyn Session>,
    permitted: Arc<[CipherSuite]>,
    peer: Side,
    /// What has arrived of the peer's first hello, until that has passed. rustls lets no second hello change the suite.
    hello: Option<Vec<u8>>,
}

/// The suites that a client's hello offers, or the one that a server's has chosen. `None` until they have all arrived.
fn suites_in(hello: &[u8], from: Side) -> Option<impl Iterator<Item = CipherSuite> + use<'_>> {
    let (session_id_len, rest) = hello.get(HELLO_PREFIX_BYTES..)?.split_first()?;
    let rest = rest.get(usize::from(*session_id_len)..)?;
    let (first, rest) = rest.split_first_chunk()?;
    let suites = match from {
        Side::Client => rest.get(..u16::from_be_bytes(*first).into())?,
        Side::Server => first,
    };
    Some(suites.as_chunks().0.iter().map(|id| u16::from_be_bytes(*id).into()))
}

impl Session for RestrictedSession {
    fn read_handshake(&mut self, bytes: &[u8]) -> Result<bool, TransportError> {
        let is_permitted = self.hello.as_mut().and_then(|hello| {
            hello.extend_from_slice(bytes);
            Some(suites_in(hello, self.peer)?.any(|suite| self.permitted.contains(&suite)))
        });
        match is_permitted {
            None => {}
            Some(true) => self.hello = None,
            Some(false) => {
                return Err(TransportError {
                    code: TransportErrorCode::crypto(AlertDescription::HandshakeFailure.into()),
                    frame: None,
                    reason: rustls::Error::from(PeerIncompatible::NoCipherSuitesInCommon)
                        .to_string(),
                });
            }
        }
        self.session.read_handshake(bytes)
    }

    fn write_handshake(&mut self, buf: &mut Vec<u8>) -> Option<Keys> {
        self.session.write_handshake(buf)
    }

    fn initial_keys(&self, id: &ConnectionId, side: Side) -> Keys {
        self.session.initial_keys(id, side)
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        self.session.handshake_data()
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.session.peer_identity()
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        self.session.early_crypto()
    }

    fn early_data_accepted(&self) -> Option<bool> {
        self.session.early_data_accepted()
    }

    fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        self.session.transport_parameters()
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        self.session.next_1rtt_keys()
    }

    fn is_valid_retry(&self, id: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        self.session.is_valid_retry(id, header, payload)
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        self.session.export_keying_material(output, label, context)
    }
}
