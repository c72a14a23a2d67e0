//! The columns of the table.

use crate::load::{Load, Shape};
use crate::payload::Kind;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Tell,
    WhenReady,
    Typed,
    ErlangTls,
    ErlangPlain,
    Ractor,
    Udp,
}

impl Subject {
    pub(crate) const ALL: [Self; 7] = [
        Self::Tell,
        Self::WhenReady,
        Self::Typed,
        Self::ErlangTls,
        Self::ErlangPlain,
        Self::Ractor,
        Self::Udp,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tell => "tell",
            Self::WhenReady => "when-ready",
            Self::Typed => "typed",
            Self::ErlangTls => "erlang-tls",
            Self::ErlangPlain => "erlang-plain",
            Self::Ractor => "ractor",
            Self::Udp => "udp",
        }
    }

    pub(crate) fn supports(self, load: &Load) -> bool {
        match self {
            // Erlang's processes are started before the load.
            _ if matches!(load.shape, Shape::Starts) => self == Self::Tell,
            Self::WhenReady | Self::Ractor if load.has_sender => false,
            Self::WhenReady => {
                !matches!(load.shape, Shape::Asks { .. } | Shape::SeparateAsks { .. })
            }
            Self::Udp => matches!(load.shape, Shape::Asks { askers: 1 }),
            Self::Ractor => matches!(load.payload, Kind::Bytes(_)) && !load.are_entities,
            Self::Tell | Self::Typed | Self::ErlangTls | Self::ErlangPlain => true,
        }
    }
}
