//! A cart for each customer, and the singleton that numbers the orders. Both save before they reply, so a crash loses nothing that a
//! customer was told. If a write fails they panic, and their next instance loads the row again.

use std::time::{Duration, SystemTime};

use cluster_quic::atomr::{Entity, EntityRef, Instance, ReplyTo, StartFailure, Trigger};
use serde::{Deserialize, Serialize};

use crate::store::{Row, Store};

pub(crate) struct OrderNumbers {
    row: Row,
    last: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NextNumber(ReplyTo<u64>);

impl OrderNumbers {
    pub(crate) async fn load(instance: Instance<Self>, store: Store) -> Result<Self, StartFailure> {
        let (row, last) = store.load("order-numbers", "", instance.fence())?;
        Ok(Self { row, last })
    }
}

impl Entity for OrderNumbers {
    type Msg = NextNumber;

    async fn handle(&mut self, _: &Instance<Self>, NextNumber(reply): NextNumber) {
        self.last += 1;
        self.row.save(&self.last).expect("the store takes it");
        reply.send(self.last);
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub(crate) items: Vec<u64>,
    /// Set once the cart is checked out.
    pub(crate) order_number: Option<u64>,
    /// When the cart is emptied, unless it is checked out before.
    deadline: Option<SystemTime>,
}

pub(crate) struct Cart {
    row: Row,
    contents: Contents,
    expiry: Option<Trigger>,
    numbers: EntityRef<NextNumber>,
}

/// All are idempotent, so a customer may repeat one whose outcome it does not know.
#[derive(Serialize, Deserialize)]
pub(crate) enum CartMessage {
    Add { item: u64, keep_for: Duration, done: ReplyTo<()> },
    Checkout(ReplyTo<Contents>),
    Expire,
}

impl Cart {
    pub(crate) async fn load(instance: Instance<Self>, store: Store) -> Result<Self, StartFailure> {
        let (row, contents) = store.load("cart", instance.key(), instance.fence())?;
        let numbers = instance.singleton("order-numbers")?;
        let mut cart = Self { row, contents, expiry: None, numbers };
        cart.follow_deadline(&instance);
        Ok(cart)
    }

    /// A cart with a deadline stays alive, and has a timer for it.
    fn follow_deadline(&mut self, instance: &Instance<Self>) {
        instance.keep_alive(self.contents.deadline.is_some());
        self.expiry.take().inspect(Trigger::cancel);
        self.expiry = self.contents.deadline.map(|deadline| {
            let delay = deadline.duration_since(SystemTime::now()).unwrap_or_default();
            instance.tell_after(delay, CartMessage::Expire).expect("it has only this timer")
        });
    }

    fn save(&mut self, instance: &Instance<Self>) {
        self.row.save(&self.contents).expect("the store takes it");
        self.follow_deadline(instance);
    }
}

impl Entity for Cart {
    type Msg = CartMessage;

    async fn handle(&mut self, instance: &Instance<Self>, message: CartMessage) {
        match message {
            CartMessage::Add { item, keep_for, done } => {
                if !self.contents.items.contains(&item) {
                    self.contents.items.push(item);
                    self.contents.deadline = Some(SystemTime::now() + keep_for);
                    self.save(instance);
                }
                done.send(());
            }
            CartMessage::Checkout(reply) => {
                if self.contents.order_number.is_none() {
                    // If this fails, `reply` is dropped, which fails the customer's ask.
                    let Ok(number) = self.numbers.ask(NextNumber, Duration::from_secs(10)).await
                    else {
                        return;
                    };
                    self.contents.order_number = Some(number);
                    self.contents.deadline = None;
                    self.save(instance);
                }
                reply.send(self.contents.clone());
            }
            CartMessage::Expire => {
                self.contents = Contents::default();
                self.save(instance);
            }
        }
    }
}
