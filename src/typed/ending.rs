//! [`Ending`]: why a stream or subscription has no further item.

use bytes::Bytes;

use crate::error::{CallError, Limit};
use crate::peer::pipeline::intercept::Failure;
use crate::wire::items::{Abort, Frame, Kind};

/// Why no further item comes.
#[derive(Clone)]
pub(crate) enum Ending {
    /// Holds the encoded error.
    Application(Bytes),
    Call(CallError),
    /// The stream was not opened, because of this limit.
    TooMany(Limit),
}

impl From<CallError> for Ending {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<Frame> for Ending {
    fn from(frame: Frame) -> Self {
        match frame.kind {
            Kind::Error => Self::Application(frame.body),
            _ => Self::Call(CallError::aborted(Abort::parse(&frame))),
        }
    }
}

impl Ending {
    /// For an error of the opening, at a step that `limit` applies to.
    pub(super) fn at(limit: Limit, error: CallError) -> Self {
        if error == CallError::TooMany { Self::TooMany(limit) } else { error.into() }
    }

    pub(super) fn failure(&self) -> Failure {
        match self {
            Self::Application(_) => Failure::APPLICATION,
            Self::Call(error) => error.into(),
            Self::TooMany(_) => (&CallError::TooMany).into(),
        }
    }
}
