//! [`Outflow`]: the encoded items that leave on a stream.

use std::future::poll_fn;

use bytes::Bytes;
use serde::Serialize;

use super::frames::encode_value;
use super::watch::Watch;
use crate::error::CallError;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::util::yielding::SerdeTurn;
use crate::wire::items::Kind;

pub(super) struct Outflow {
    pub(super) writer: FrameWriter,
    pub(super) watch: Watch,
    turn: SerdeTurn,
}

impl Outflow {
    pub(super) fn new(writer: FrameWriter, watch: Watch) -> Self {
        Self { writer, watch, turn: SerdeTurn::default() }
    }

    pub(super) fn encode(&self, item: &impl Serialize) -> Result<Bytes, CallError> {
        Ok(self.writer.node.shared_items.share(encode_value(Kind::Item, item)?))
    }

    pub(super) async fn send(&mut self, frame: Bytes) -> Result<(), CallError> {
        if self.turn.is_over() {
            let _memory = self.writer.charge_unsent(&frame);
            poll_fn(|cx| self.turn.poll_proceed(cx)).await;
        }
        self.turn.add(frame.len());
        self.watch.run(self.writer.send_item(frame)).await?
    }

    pub(super) async fn finish(mut self, last: Bytes) -> Result<(), CallError> {
        self.watch.run(self.writer.finish(last)).await?
    }
}
