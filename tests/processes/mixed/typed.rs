//! The typed declarations of a node in `node.rs`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};

use cluster_quic::{Address, ClusterTransport, Feed, GossipTopic, Method, MethodError, Topic};
use serde::{Deserialize, Serialize};

const GET: Method<u32, Item, Refusal> = Method::new("typed/get");
const ECHO: Method<Item, Item> = Method::new("typed/echo");
const ONE: Feed<Item, Item> = Feed::new("typed/one");
const LEN: Method<Vec<u8>, usize> = Method::new("typed/len");
const BLOB: Topic<Buffered> = Topic::new("typed/blob");
const LIST: Feed<u32, Item, Refusal> = Feed::new("typed/list");
const PUT: Topic<Item> = Topic::new("typed/put");
const LOAD: GossipTopic<Item> = GossipTopic::new("typed/load");

static PUTS: AtomicU32 = AtomicU32::new(0);
static LOADS: AtomicU32 = AtomicU32::new(0);

/// The request that handlers refuse.
const REFUSED: u32 = u32::MAX;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    n: u32,
    bytes: Vec<u8>,
    /// serde buffers a flattened field, and is then stricter about its encoding.
    #[serde(flatten)]
    rest: BTreeMap<String, Option<Vec<u8>>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Refusal {
    Unknown { n: u32 },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Buffered {
    Bytes(Vec<u8>),
}

fn item(n: u32) -> Item {
    let bytes = super::payload(n, 10 * n as usize);
    Item { n, rest: [("some".into(), Some(bytes.clone())), ("none".into(), None)].into(), bytes }
}

fn check(n: u32) -> Result<u32, Refusal> {
    if n == REFUSED { Err(Refusal::Unknown { n }) } else { Ok(n) }
}

struct Items(Range<u32>);

impl futures_core::Stream for Items {
    type Item = Item;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Item>> {
        Poll::Ready(self.0.next().map(item))
    }
}

pub(super) fn serve(node: &ClusterTransport) {
    let count =
        |counter: &AtomicU32, got| assert_eq!(item(counter.fetch_add(1, Ordering::SeqCst)), got);
    GET.serve(node, |_, n| async move { check(n).map(item) }).unwrap();
    ECHO.serve(node, |_, item| async { Ok(item) }).unwrap();
    ONE.serve(node, |_, Item { n, .. }| async move { Ok(Items(n..n + 1)) }).unwrap();
    LEN.serve(node, |_, bytes| async move { Ok(bytes.len()) }).unwrap();
    BLOB.serve(node, |_, _| async {}).unwrap();
    LIST.serve(node, |_, n| async move { check(n).map(|n| Items(0..n)) }).unwrap();
    PUT.serve(node, move |_, got| async move { count(&PUTS, got) }).unwrap();
    LOAD.serve(node, move |_, got| count(&LOADS, got)).unwrap();
}

/// How many messages each topic has received.
pub(super) fn report() -> String {
    format!("{} {}", PUTS.load(Ordering::SeqCst), LOADS.load(Ordering::SeqCst))
}

/// Uses each declaration for `count` items.
pub(super) async fn send(node: &ClusterTransport, to: &Address, count: u32) {
    for n in 0..count {
        assert_eq!(GET.call(node, to, &n).await.unwrap(), item(n));
        assert_eq!(ECHO.call(node, to, &item(n)).await.unwrap(), item(n));
        let mut one = ONE.subscribe(node, to, &item(n)).await.unwrap();
        assert_eq!(one.recv().await.unwrap().unwrap(), item(n));
        LOAD.send(node, to, &item(n)).unwrap();
        match n % 2 {
            0 => PUT.tell(node, to, &item(n)).unwrap(),
            _ => assert!(PUT.broadcast(node, [to], &item(n)).await.is_empty()),
        }
    }
    // A cancelled subscription leaves the next one intact.
    let mut endless = LIST.subscribe(node, to, &(REFUSED - 1)).await.unwrap();
    assert_eq!(endless.recv().await.unwrap().unwrap(), item(0));
    drop(endless);
    // Enough for a window to grow.
    let count = 10 * count;
    let mut items = LIST.subscribe(node, to, &count).await.unwrap();
    for n in 0..count {
        assert_eq!(items.recv().await.unwrap().unwrap(), item(n));
    }
    assert!(items.recv().await.is_none());
    let call = GET.call(node, to, &REFUSED).await.err();
    for error in [call, LIST.subscribe(node, to, &REFUSED).await.err()] {
        assert!(
            matches!(error, Some(MethodError::Application(Refusal::Unknown { n: REFUSED }))),
            "{error:?}"
        );
    }
}
