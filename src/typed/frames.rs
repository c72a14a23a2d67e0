//! Puts typed values into the frames of subscriptions and streams.

use bytes::{Bytes, BytesMut};
use serde::Serialize;

use crate::error::CallError;
use crate::payload::cbor;
use crate::wire::codec::put_bytes;
use crate::wire::items::{Frame, HEADER, Header, Kind};
use crate::wire::{FrameError, MAX_FRAME};

/// A whole frame of a typed stream.
pub(crate) fn encode_value(kind: Kind, value: &impl Serialize) -> Result<Bytes, CallError> {
    let mut frame = BytesMut::with_capacity(cbor::SMALL);
    frame.resize(HEADER, 0);
    cbor::encode(value, &mut frame).map_err(CallError::unsendable)?;
    let header = Header { kind, len: frame.len() - HEADER };
    frame[..HEADER].copy_from_slice(&header.encode());
    Ok(frame.freeze())
}

/// The first frame of a subscription.
pub(super) fn request(feed: &str, request: &impl Serialize) -> Result<Bytes, FrameError> {
    let mut body = BytesMut::new();
    put_bytes(&mut body, feed.as_bytes());
    cbor::encode(request, &mut body)?;
    match body.len() {
        len if len > MAX_FRAME => Err(FrameError::TooLarge { len, max: MAX_FRAME }),
        _ => Ok(Frame::encode(Kind::Subscribe, &body)),
    }
}
