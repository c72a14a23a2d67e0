//! Chooses QUIC's own flow control windows, before the handshake has shown what the peer can do.
//!
//! quinn fixes a connection's stream window in the handshake. With a flow stream it must be wide, so that only our credits
//! limit a stream. Without one it is all that bounds memory, and must be narrow. So a dialler asks for wide windows in its
//! first packet, and dials again with narrow ones if the peer turns out to have no flow stream.

use quinn::{ConnectionId, TransportConfig, VarInt};
use quinn_proto::{ConnectionIdGenerator, RandomConnectionIdGenerator};

use super::settings::{streams, transport_config};
use crate::config::Config;
use crate::wire::flow::{MAX_EXTRA, WIDE_PREFIX};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Windows {
    Narrow,
    Wide,
}

impl Windows {
    /// What the dialler with this initial destination connection id asks for.
    pub(super) fn requested_by(id: ConnectionId) -> Self {
        if id.starts_with(WIDE_PREFIX) { Self::Wide } else { Self::Narrow }
    }

    /// A new initial destination connection id, which asks for these windows.
    pub(super) fn initial_id(self) -> ConnectionId {
        let mut id = RandomConnectionIdGenerator::new(20).generate_cid();
        if self == Self::Wide {
            id[..WIDE_PREFIX.len()].copy_from_slice(WIDE_PREFIX);
        }
        id
    }

    pub(super) fn transport_config(self, config: &Config) -> TransportConfig {
        let mut transport = transport_config(config);
        if self == Self::Wide {
            let lanes = u64::from(streams(config.tell_lanes)) * config.base_window;
            transport
                .stream_receive_window(VarInt::from_u32(2 * MAX_EXTRA as u32))
                .receive_window(VarInt::try_from(lanes).unwrap_or(VarInt::MAX));
        }
        transport
    }
}
