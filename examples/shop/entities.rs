//! A cart for each customer, and the singleton that numbers the orders. Both save before they reply, so a crash loses nothing that a
//! client was told. If a write fails they panic, and their next instance loads the row again.

use std::time::Duration;

use cluster_quic::atomr::{Entity, EntityRef, Instance, ReplyTo, StartFailure};
use serde::{Deserialize, Serialize};

use crate::Order;
use crate::store::{Row, Store};

pub(crate) struct OrderNumbers {
    row: Row,
    last: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NextNumber(ReplyTo<u64>);

impl OrderNumbers {
    pub(crate) async fn load(instance: Instance<Self>, store: Store) -> Result<Self, StartFailure> {
        let (row, numbers) = store.open("order-numbers", instance.fence())?;
        Ok(Self { row, last: numbers.first().copied().unwrap_or(0) })
    }
}

impl Entity for OrderNumbers {
    type Msg = NextNumber;

    async fn handle(&mut self, _: &Instance<Self>, NextNumber(reply): NextNumber) {
        self.last += 1;
        self.row.save(&[self.last]).expect("the store takes it");
        reply.send(self.last);
    }
}

pub(crate) struct Cart {
    row: Row,
    /// 0 until the cart is checked out.
    order_number: u64,
    items: Vec<u64>,
    numbers: EntityRef<NextNumber>,
}

/// Both are idempotent, so a client may repeat one whose outcome it does not know.
#[derive(Serialize, Deserialize)]
pub(crate) enum CartMessage {
    Add(u64, ReplyTo<()>),
    Checkout(ReplyTo<Order>),
}

impl Cart {
    pub(crate) async fn load(
        instance: Instance<Self>,
        store: Store,
        numbers: EntityRef<NextNumber>,
    ) -> Result<Self, StartFailure> {
        let (row, stored) = store.open(&format!("cart-{}", instance.key()), instance.fence())?;
        let (order_number, items) = stored.split_first().unwrap_or((&0, &[]));
        Ok(Self { row, order_number: *order_number, items: items.into(), numbers })
    }

    fn save(&self) {
        self.row
            .save(&[&[self.order_number], &self.items[..]].concat())
            .expect("the store takes it");
    }
}

impl Entity for Cart {
    type Msg = CartMessage;

    async fn handle(&mut self, instance: &Instance<Self>, message: CartMessage) {
        match message {
            CartMessage::Add(item, done) => {
                if !self.items.contains(&item) {
                    self.items.push(item);
                    self.save();
                }
                done.send(());
            }
            CartMessage::Checkout(reply) => {
                if self.order_number == 0 {
                    // If this fails, `reply` is dropped, which fails the client's ask.
                    let Ok(number) = self.numbers.ask(NextNumber, Duration::from_secs(10)).await
                    else {
                        return;
                    };
                    self.order_number = number;
                    self.save();
                }
                reply.send(Order { number: self.order_number, items: self.items.clone() });
                instance.stop();
            }
        }
    }
}
