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
}

impl Subject {
    pub(crate) const ALL: [Self; 6] = [
        Self::Tell,
        Self::WhenReady,
        Self::Typed,
        Self::ErlangTls,
        Self::ErlangPlain,
        Self::Ractor,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tell => "tell",
            Self::WhenReady => "when-ready",
            Self::Typed => "typed",
            Self::ErlangTls => "erlang-tls",
            Self::ErlangPlain => "erlang-plain",
            Self::Ractor => "ractor",
        }
    }

    pub(crate) fn supports(self, load: &Load) -> bool {
        match self {
            Self::WhenReady | Self::Ractor if load.has_sender => false,
            Self::WhenReady => !matches!(load.shape, Shape::Asks { .. }),
            Self::Typed => load.targets == 1,
            Self::Ractor => matches!(load.payload, Kind::Bytes(_)) && !load.are_entities,
            Self::Tell | Self::ErlangTls | Self::ErlangPlain => true,
        }
    }
}
