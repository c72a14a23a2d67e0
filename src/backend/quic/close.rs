//! Closes a connection, and translates quinn's reasons for the end of one.

use std::sync::{Arc, OnceLock};

use quinn::{Connection, ConnectionError, VarInt};

use super::congestion::lift_window;
use crate::backend::{from_wire, to_wire};
use crate::error::AssociationError;
use crate::identity::classify;
use crate::util::text::escape;

/// The error code for the TLS alert `no_application_protocol` (RFC 7301): the peer speaks another wire version.
const NO_APPLICATION_PROTOCOL: u64 = 0x178;

/// The error code for the TLS alert `handshake_failure`: the two sides cannot agree on their algorithms.
const HANDSHAKE_FAILURE: u64 = 0x128;

/// QUIC's error code for a connection that the other side's application closed during the handshake.
const APPLICATION_ERROR: u64 = 0x0c;

/// Closes one connection, and remembers why.
#[derive(Clone, Default)]
pub(super) struct Closing {
    /// Why this node has closed the connection. quinn only says that it has.
    reason: Arc<OnceLock<AssociationError>>,
}

impl Closing {
    /// Closes the connection, if it is still open.
    pub(super) fn close(&self, connection: &Connection, reason: &AssociationError) {
        if connection.close_reason().is_some() {
            // quinn would forget why it has ended.
            return;
        }
        let _ = self.reason.set(reason.clone());
        let (code, text) = to_wire(reason);
        lift_window(connection);
        connection.close(VarInt::from_u32(code), text.as_bytes());
    }

    pub(super) fn error(&self, error: &ConnectionError) -> AssociationError {
        match (error, self.reason.get()) {
            (ConnectionError::LocallyClosed, Some(reason)) => reason.clone(),
            _ => connection_error(error),
        }
    }
}

/// Why the handshake of a connection that another node opened has failed.
pub(super) fn handshake_error(error: &ConnectionError) -> AssociationError {
    match error {
        // The dialler has cancelled, and QUIC cannot carry its reason this early (RFC 9000, section 10.2.3). Most
        // often both nodes have dialled, and the dialler keeps the other connection.
        ConnectionError::ConnectionClosed(close)
            if u64::from(close.error_code) == APPLICATION_ERROR =>
        {
            AssociationError::Superseded
        }
        // The first packet has other keys than a first packet has. So it belongs to a connection that an earlier
        // process had at this port.
        ConnectionError::TransportError(e) if e.reason == "authentication failed" => {
            AssociationError::Reset
        }
        other => connection_error(other),
    }
}

pub(super) fn connection_error(error: &ConnectionError) -> AssociationError {
    if let Some(failure) = classify(error) {
        return AssociationError::Certificate(failure);
    }
    let alpn = || {
        AssociationError::Version("no common application protocol (ALPN): the peer is another program, or a node older than release 0.1.6".into())
    };
    match error {
        ConnectionError::ApplicationClosed(close) => {
            from_wire(close.error_code.into_inner(), &String::from_utf8_lossy(&close.reason))
        }
        ConnectionError::TimedOut => AssociationError::TimedOut,
        ConnectionError::Reset => AssociationError::Reset,
        ConnectionError::VersionMismatch => {
            AssociationError::Version("no common QUIC version".into())
        }
        ConnectionError::TransportError(e) if u64::from(e.code) == NO_APPLICATION_PROTOCOL => {
            alpn()
        }
        ConnectionError::ConnectionClosed(e)
            if u64::from(e.error_code) == NO_APPLICATION_PROTOCOL =>
        {
            alpn()
        }
        ConnectionError::TransportError(e) if u64::from(e.code) == HANDSHAKE_FAILURE => {
            AssociationError::NoCommonAlgorithm(escape(&e.reason))
        }
        ConnectionError::ConnectionClosed(e) if u64::from(e.error_code) == HANDSHAKE_FAILURE => {
            AssociationError::NoCommonAlgorithm(escape(&String::from_utf8_lossy(&e.reason)))
        }
        ConnectionError::LocallyClosed => {
            AssociationError::Connection("closed by this node".into())
        }
        other => AssociationError::Connection(escape(&other.to_string())),
    }
}
