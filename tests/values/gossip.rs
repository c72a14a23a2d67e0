//! Raw gossip has no names, so it reports what it cannot carry.

use std::collections::HashMap;

use cluster_quic::Event;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::unbounded_channel;

use crate::cases::{Account, Interface, Layout, Value, assert_reported, count_arrivals, new, old};
use crate::{pair, text};

struct RawGossip;

impl Interface for RawGossip {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let ([a, b], (inbox, mut arrived)) = (pair(), unbounded_channel::<R>());
        let mut events = b.events();
        b.on_gossip(inbox).unwrap();
        a.send_gossip(b.address(), &value).map_err(text)?;
        let refused = |event: &Event| match event {
            Event::FrameRefused { error, .. } => Some(text(error)),
            _ => None,
        };
        tokio::select! {
            value = arrived.recv() => Ok(value.unwrap()),
            cause = kit::event(&mut events, refused) => Err(cause),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn variant_behind_a_skipped_one_is_reported() {
    assert_reported(RawGossip::carry::<_, Account>(Account::Deposit(100)).await, "skips a variant");
}

#[tokio::test(start_paused = true)]
async fn skipped_field_is_refused_by_name() {
    let layout = Layout { replicas: None, shards: vec![7], spare: Some(0) };
    assert_reported(
        RawGossip::carry::<_, Layout>(layout).await,
        "`Layout` skips its field `replicas`",
    );
}

#[tokio::test(start_paused = true)]
async fn fields_that_are_skipped_in_one_direction_are_reported() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Load {
        #[serde(skip_serializing)]
        cached: u8,
        errors: u8,
        #[serde(skip_deserializing)]
        derived: u8,
    }
    assert_reported(
        RawGossip::carry::<_, Load>(Load { cached: 0, errors: 0, derived: 9 }).await,
        "would be misread",
    );
}

#[tokio::test(start_paused = true)]
async fn changed_variants_are_reported() {
    assert_eq!(RawGossip::carry(old::Order::Buy(7)).await, Ok(new::Order::Buy(7)));
    assert_reported(RawGossip::carry::<_, new::Order>(old::Order::Sell(7)).await, "another type");
    assert_reported(RawGossip::carry::<_, old::Order>(new::Order::Cancel(7)).await, "another type");
}

#[tokio::test(start_paused = true)]
async fn changed_fields_are_reported() {
    let range = old::Range { from: 1, to: 8 };
    assert_reported(RawGossip::carry::<_, new::Range>(range).await, "another type");
    assert_reported(RawGossip::carry::<u32, i64>(7).await, "another type");
    assert_reported(RawGossip::carry::<i64, u32>(7).await, "another type");
    assert_reported(RawGossip::carry::<(u8, u8), (u8, i8)>((1, 200)).await, "another type");
    assert_eq!(RawGossip::carry::<(u32, i16), (u64, i64)>((300, -4)).await, Ok((300, -4)));
}

#[tokio::test(start_paused = true)]
async fn swaps_in_a_list_do_not_cancel_out() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Range {
        to: u32,
        from: u32,
    }
    let ranges = vec![old::Range { from: 1, to: 2 }, old::Range { from: 2, to: 1 }];
    assert_reported(RawGossip::carry::<_, Vec<Range>>(ranges).await, "another type");
}

#[tokio::test(start_paused = true)]
async fn hash_map_arrives_in_any_order() {
    let loads: HashMap<_, _> = (0..100_u32).map(|n| (format!("node-{n}"), n * n)).collect();
    assert_eq!(RawGossip::carry(loads.clone()).await, Ok(loads));
}

#[tokio::test(start_paused = true)]
async fn no_generated_value_is_misread() {
    count_arrivals::<RawGossip>().await;
}
