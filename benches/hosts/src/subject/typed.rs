//! Typed messages: `Topic`, `Feed` and `Method`, beside tonic's client streaming, server streaming and unary calls.
//!
//! Every subject makes a new message for each send, and the receiver decodes it into an owned value.

pub(super) mod grpc;
pub(super) mod ours;

use std::hash::{BuildHasher, RandomState};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::SMALL;
use crate::control::{Shape, Timing};

const CALLERS: usize = 64;
const LIST: usize = 100;

/// The small struct.
#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
pub(crate) struct Row {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
    #[prost(uint64, tag = "3")]
    version: u64,
    #[prost(uint32, optional, tag = "4")]
    ttl: Option<u32>,
}

impl Shape {
    /// The bytes of a message's values, without its number.
    pub(crate) fn size(self) -> usize {
        match self {
            Self::Small => SMALL,
            Self::Vec(size) | Self::SerdeBytes(size) => size,
            Self::List => LIST * SMALL,
        }
    }
}

/// What a message carries beside its number.
trait Data: Clone + Send + Sync + 'static {
    fn new(shape: Shape) -> Self;

    /// As [`Shape::size`].
    fn size(&self) -> usize;
}

impl Data for Row {
    fn new(_: Shape) -> Self {
        Self { key: "user/1234567".into(), value: "v".repeat(40), version: 123_456, ttl: Some(60) }
    }

    fn size(&self) -> usize {
        self.key.len() + self.value.len() + size_of::<u64>() + size_of::<u32>()
    }
}

impl Data for Vec<Row> {
    fn new(shape: Shape) -> Self {
        vec![Row::new(shape); LIST]
    }

    fn size(&self) -> usize {
        self.iter().map(Row::size).sum()
    }
}

impl Data for Vec<u8> {
    fn new(shape: Shape) -> Self {
        let random = RandomState::new();
        (0..shape.size()).map(|n| random.hash_one(n) as u8).collect()
    }

    fn size(&self) -> usize {
        self.len()
    }
}

impl Data for serde_bytes::ByteBuf {
    fn new(shape: Shape) -> Self {
        Self::from(<Vec<u8> as Data>::new(shape))
    }

    fn size(&self) -> usize {
        self.len()
    }
}

/// The response to a call. It proves that the whole request arrived.
fn receipt(id: u64, size: usize) -> u64 {
    id + size as u64
}

/// Calls per second. `call` sends the message with a number, and returns its [`receipt`].
async fn call_rate<F: Future<Output = Result<u64>> + Send + 'static>(
    call: impl Fn(u64) -> F + Clone + Send + 'static,
    shape: Shape,
    timing: Timing,
) -> Result<f64> {
    let checked = move |id| {
        let response = call(id);
        async move {
            ensure!(response.await? == receipt(id, shape.size()), "a call got a wrong response");
            Ok(())
        }
    };
    let callers = std::iter::repeat_n(checked, CALLERS);
    harness::call_rate(callers.clone(), timing.warm_up).await?;
    harness::call_rate(callers, timing.measure).await
}
