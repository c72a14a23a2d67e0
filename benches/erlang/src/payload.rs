//! What the messages carry. `bench.erl` has the same values as binaries, records and lists.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) trait Payload:
    Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
}

impl<T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> Payload for T {}

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Bytes(usize),
    Order,
    Points,
    Text,
}

impl Kind {
    /// As `bench.erl` takes it.
    pub(crate) fn erlang_term(self) -> String {
        match self {
            Self::Bytes(len) => format!("{{bytes, {len}}}"),
            Self::Order => "order".into(),
            Self::Points => "points".into(),
            Self::Text => "text".into(),
        }
    }
}

pub(crate) fn bytes(len: usize) -> Vec<u8> {
    (0..len).map(|n| (n * 31 % 251) as u8).collect()
}

pub(crate) fn text() -> String {
    "Grüße aus Zürich, bis später".repeat(64)
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Point {
    id: u32,
    x: f64,
    y: f64,
}

pub(crate) fn points() -> Vec<Point> {
    let point = |id| Point { id, x: f64::from(id) / 7.0, y: f64::from(id) / 3.0 };
    (1..=1000).map(point).collect()
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    id: u64,
    customer: u64,
    created_at: u64,
    updated_at: u64,
    quantity: u32,
    warehouse: u32,
    priority: u8,
    attempts: u8,
    price: f64,
    tax: f64,
    weight: f64,
    is_paid: bool,
    is_gift: bool,
    currency: String,
    product: String,
    street: String,
    city: String,
    coupon: Option<String>,
    parent: Option<u64>,
    tags: Vec<u32>,
}

pub(crate) fn order() -> Order {
    Order {
        id: 9_000_000_001,
        customer: 77_001,
        created_at: 1_800_000_000_000,
        updated_at: 1_800_000_360_000,
        quantity: 3,
        warehouse: 412,
        priority: 2,
        attempts: 0,
        price: 19.99,
        tax: 3.8,
        weight: 0.35,
        is_paid: true,
        is_gift: false,
        currency: "EUR".into(),
        product: "stainless steel bottle".into(),
        street: "12 Harbour Road".into(),
        city: "Rotterdam".into(),
        coupon: None,
        parent: Some(9_000_000_000),
        tags: vec![4, 80, 1500],
    }
}
