//! What every interface must do with a `serde` value. The suites `values` and `openraft` run these cases.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::IpAddr;

use chrono::{DateTime, Utc};
use kit::{Random, seeds};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

pub(crate) trait Value:
    Serialize + DeserializeOwned + Clone + Debug + PartialEq + Send + Sync + 'static
{
}

impl<T: Serialize + DeserializeOwned + Clone + Debug + PartialEq + Send + Sync + 'static> Value
    for T
{
}

pub(crate) trait Interface {
    /// Sends `value` to a receiver that expects an `R`. Returns what has arrived, or the report of the loss.
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String>;
}

/// Makes a module with a test of each case.
macro_rules! test_each_case {
    ($module:ident: $interface:ty) => {
        test_each_case!($module: $interface;
            skipped_variant skipped_field changed_variants changed_fields added_field common_types generated_values
        );
    };
    ($module:ident: $interface:ty; $($case:ident)*) => {
        mod $module {
            use super::*;

            $(#[tokio::test(start_paused = true)]
            async fn $case() {
                crate::cases::$case::<$interface>().await;
            })*
        }
    };
}
pub(crate) use test_each_case;

macro_rules! types {
    ($($item:item)*) => {$(
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        $item
    )*};
}

types! {
    pub(crate) enum Account {
        #[serde(skip)]
        Tick,
        Deposit(u64),
        Withdraw(u64),
    }
    pub(crate) struct Layout {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub(crate) replicas: Option<u8>,
        pub(crate) shards: Vec<u8>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub(crate) spare: Option<u8>,
    }
}

pub(crate) mod old {
    types! {
        pub(crate) enum Order { Buy(u64), Sell(u64), Hold }
        pub(crate) struct Range { pub(crate) from: u32, pub(crate) to: u32 }
        pub(crate) struct Job { pub(crate) id: u64 }
    }
}

pub(crate) mod new {
    types! {
        pub(crate) enum Order { Buy(u64), Cancel(u64), Sell(u64) }
        pub(crate) struct Range { pub(crate) to: i64, pub(crate) from: i64 }
        pub(crate) struct Job { pub(crate) id: u64, #[serde(default)] pub(crate) retries: u8 }
    }
}

async fn arrives<I: Interface>(value: impl Value) {
    assert_eq!(I::carry(value.clone()).await, Ok(value));
}

#[track_caller]
pub(crate) fn assert_reported<R: Debug>(carried: Result<R, String>, cause: &str) {
    let report = carried.unwrap_err();
    assert!(report.contains(cause), "{report}");
}

pub(crate) async fn skipped_variant<I: Interface>() {
    arrives::<I>(Account::Deposit(100)).await;
    arrives::<I>(Account::Withdraw(100)).await;
    assert_reported(
        I::carry::<_, Account>(Account::Tick).await,
        "Account::Tick cannot be serialized",
    );
}

pub(crate) async fn skipped_field<I: Interface>() {
    arrives::<I>(Layout { replicas: None, shards: vec![3], spare: None }).await;
    arrives::<I>(Layout { replicas: None, shards: vec![7], spare: Some(0) }).await;
}

pub(crate) async fn changed_variants<I: Interface>() {
    assert_eq!(I::carry(old::Order::Sell(7)).await, Ok(new::Order::Sell(7)));
    assert_eq!(I::carry(new::Order::Sell(7)).await, Ok(old::Order::Sell(7)));
    assert_reported(I::carry::<_, old::Order>(new::Order::Cancel(7)).await, "variant");
    assert_reported(I::carry::<_, new::Order>(old::Order::Hold).await, "variant");
}

pub(crate) async fn changed_fields<I: Interface>() {
    assert_eq!(I::carry(old::Range { from: 1, to: 8 }).await, Ok(new::Range { from: 1, to: 8 }));
    assert_eq!(I::carry(new::Range { from: 1, to: 8 }).await, Ok(old::Range { from: 1, to: 8 }));
    assert_reported(I::carry::<_, old::Range>(new::Range { from: -1, to: 8 }).await, "in `from`");
}

pub(crate) async fn added_field<I: Interface>() {
    assert_eq!(I::carry(old::Job { id: 7 }).await, Ok(new::Job { id: 7, retries: 0 }));
    assert_eq!(I::carry(new::Job { id: 7, retries: 3 }).await, Ok(old::Job { id: 7 }));
}

types! {
    enum Chain { End, Link(Box<Chain>) }
}

pub(crate) async fn common_types<I: Interface>() {
    arrives::<I>((u128::MAX, i128::MIN, 'é', f32::MIN_POSITIVE, 0.1, ())).await;
    arrives::<I>(HashMap::from([((1_u8, -1_i64), "a".to_owned()), ((2, 0), String::new())])).await;
    arrives::<I>([None, Some(None), Some(Some(7_u8))]).await;
    arrives::<I>([None, Some(())]).await;
    let time = DateTime::<Utc>::from_timestamp(1_800_000_000, 123_456_789).unwrap();
    arrives::<I>((Uuid::from_u128(u128::MAX / 3), time, time.date_naive())).await;
    arrives::<I>((Vec::<u8>::new(), vec![255_u8], vec![7_u8; 100_000], [255_u8; 32])).await;
    let chain = |depth| (0..depth).fold(Chain::End, |chain, _| Chain::Link(Box::new(chain)));
    arrives::<I>(chain(120)).await;
    assert_reported(I::carry::<_, Chain>(chain(200)).await, "nested");
}

types! {
    #[serde(rename_all = "kebab-case")]
    enum Tree {
        #[serde(skip)]
        Local,
        Leaf,
        Account(Account),
        Layout(Layout),
        Numbers(u128, i64, f64),
        Maybe(Option<Option<Box<Tree>>>),
        List(Vec<Tree>),
        Map(BTreeMap<(u8, bool), Tree>),
        Tagged(Tagged),
        Adjacent(Adjacent),
        Untagged(Untagged),
        Sparse(Sparse),
        Flat(Flat),
        Renamed { #[serde(rename = "b", alias = "c")] a: u8, #[serde(rename = "a")] b: Transparent },
    }
    #[serde(tag = "type")]
    enum Tagged { Stop, Run { layout: Layout, account: Account } }
    #[serde(tag = "t", content = "c")]
    enum Adjacent { Stop, Bytes(Vec<u8>) }
    #[serde(untagged)]
    enum Untagged { Host(IpAddr), Layout(Layout), Number(u128) }
    struct Sparse(#[serde(default, skip_serializing_if = "Option::is_none")] Option<u8>, #[serde(default)] Option<u8>);
    struct Flat { id: u64, #[serde(flatten)] layout: Layout }
    #[serde(transparent)]
    struct Transparent(String);
}

struct Generator(Random);

impl Generator {
    fn number(&mut self) -> u64 {
        self.0.next() >> self.0.below(64)
    }

    fn maybe(&mut self) -> Option<u8> {
        self.0.chance(0.5).then(|| self.number() as u8)
    }

    fn bytes(&mut self) -> Vec<u8> {
        (0..self.0.pick(&[0, 1, 2, 20])).map(|_| self.number() as u8).collect()
    }

    fn layout(&mut self) -> Layout {
        Layout { replicas: self.maybe(), shards: self.bytes(), spare: self.maybe() }
    }

    fn account(&mut self) -> Account {
        self.0.pick(&[Account::Deposit, Account::Withdraw])(self.number())
    }

    fn tree(&mut self, depth: u32) -> Tree {
        let children = 0..self.0.below(4) as u8;
        match self.0.below(if depth == 0 { 15 } else { 22 }) {
            0 => Tree::Local,
            1 => Tree::Leaf,
            2 => Tree::Account(self.account()),
            3 => Tree::Layout(self.layout()),
            4 => {
                Tree::Numbers(u128::from(self.number()) << 40, self.0.next() as i64, self.0.unit())
            }
            5 => Tree::Maybe(self.0.chance(0.5).then_some(None)),
            6 => Tree::Tagged(Tagged::Stop),
            7 => Tree::Tagged(Tagged::Run { layout: self.layout(), account: self.account() }),
            8 => Tree::Adjacent(if self.0.chance(0.5) {
                Adjacent::Stop
            } else {
                Adjacent::Bytes(self.bytes())
            }),
            9 => Tree::Untagged(Untagged::Host((self.number() as u32).to_be_bytes().into())),
            10 => Tree::Untagged(Untagged::Layout(self.layout())),
            11 => Tree::Untagged(Untagged::Number(self.number().into())),
            12 => Tree::Sparse(Sparse(self.maybe(), self.maybe())),
            13 => Tree::Flat(Flat { id: self.number(), layout: self.layout() }),
            14 => {
                Tree::Renamed { a: self.number() as u8, b: Transparent(self.number().to_string()) }
            }
            15 => Tree::Maybe(Some(Some(Box::new(self.tree(depth - 1))))),
            16..20 => Tree::List(children.map(|_| self.tree(depth - 1)).collect()),
            _ => Tree::Map(children.map(|n| ((n, n > 1), self.tree(depth - 1))).collect()),
        }
    }
}

/// Returns how many of 200 generated values arrive. Each of the others is reported.
pub(crate) async fn count_arrivals<I: Interface>() -> usize {
    let mut arrivals = 0;
    for seed in seeds::chosen(200) {
        let value = Generator(Random::new(seed)).tree(3);
        if let Ok(arrived) = I::carry::<_, Tree>(value.clone()).await {
            assert_eq!(arrived, value, "CLUSTER_QUIC_SEED={seed}");
            arrivals += 1;
        }
    }
    arrivals
}

pub(crate) async fn generated_values<I: Interface>() {
    // No format carries a skipped variant, a `u128` in an untagged enum, or a tuple with a gap.
    let (arrivals, seeds) = (count_arrivals::<I>().await, seeds::chosen(200).count());
    assert!(arrivals >= seeds * 2 / 3, "{arrivals} of {seeds}");
}
