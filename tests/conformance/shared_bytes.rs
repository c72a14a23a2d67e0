//! Large `Bytes` in calls are sent without a copy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{CallContext, CallError, Method, MethodError, WeakTransport};
use kit::until;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::sync::mpsc;

use crate::harness::Net;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Shared {
    before: Vec<u8>,
    #[serde(with = "cluster_quic::shared_bytes")]
    first: Bytes,
    #[serde(with = "cluster_quic::shared_bytes")]
    second: Bytes,
    after: String,
}

/// The same on the wire.
#[derive(Serialize, Deserialize)]
struct Copied {
    before: Vec<u8>,
    first: ByteBuf,
    second: ByteBuf,
    after: String,
}

const SHARED: Method<Shared, Shared> = Method::new("shared");

fn content(len: usize) -> Arc<[u8]> {
    (0..=250).collect::<Vec<u8>>().repeat(len / 251 + 1)[..len].into()
}

fn message(first: Bytes, second: usize) -> Shared {
    Shared {
        before: vec![1; 100],
        first,
        second: Bytes::from_owner(content(second)),
        after: "end".into(),
    }
}

pub(crate) async fn shared_fields_arrive_whole_at_any_length(net: impl Net) {
    let [a, b] = ["a", "b"].map(|name| net.node(name, |config| config));
    SHARED.serve(&b, |_, message| async { Ok(message) }).unwrap();
    Method::<Copied, Copied>::new("copied").serve(&b, |_, message| async { Ok(message) }).unwrap();
    let node = a.with_context(&CallContext::new().with("token", "secret").unwrap());
    for (first, second) in [(0, 0), (65_536, 1), (65_537, 0), (10, 300_000), (300_000, 200_000)] {
        let sent = message(Bytes::from_owner(content(first)), second);
        for method in [SHARED, Method::new("copied")] {
            assert!(
                method.call(&a, b.address(), &sent).await.unwrap() == sent,
                "{first}, {second}"
            );
            assert!(
                method.call(&node, b.address(), &sent).await.unwrap() == sent,
                "{first}, {second}"
            );
        }
    }
    // This one fits only if it is compressed.
    let sent = message(vec![0; 17 << 20].into(), 5);
    assert!(SHARED.call(&a, b.address(), &sent).await.unwrap() == sent);
    let error = SHARED.call(&a, b.address(), &message(vec![0; 130 << 20].into(), 0)).await.err();
    assert!(matches!(error, Some(MethodError::Call { error: CallError::TooLarge { .. }, .. })));
}

pub(crate) async fn a_shared_request_is_held_until_it_is_sent_and_no_longer(net: impl Net) {
    let [a, b] = ["a", "b"].map(|name| net.node(name, |config| config));
    SHARED.serve(&b, |_, message| async { Ok(message) }).unwrap();
    b.on_call_bytes("raw", |_, request: Bytes| async { Ok::<_, String>(request) }).unwrap();
    let (peer, owner) = (a.peer(b.address()).unwrap(), content(1 << 20));
    let bytes = || Bytes::from_owner(Arc::clone(&owner));
    let (typed, raw) =
        (SHARED.call(&a, b.address(), &message(bytes(), 0)), peer.call_shared("raw", bytes()));
    assert_eq!(Arc::strong_count(&owner), 3, "each call refers to the original");
    let (typed, raw) = (typed.await.unwrap().first, raw.await.unwrap());
    assert!(typed == owner[..] && raw == owner[..]);
    until("the calls let go", || Arc::strong_count(&owner) == 1).await;
    let too_large = peer.call_shared("raw", vec![0; 16 << 20].into()).await;
    assert!(matches!(too_large, Err(CallError::TooLarge { .. })));
}

/// Like a pooled buffer, it waits for another thread when it is dropped, and that thread uses the node.
struct Pooled {
    bytes: Vec<u8>,
    node: WeakTransport,
    /// Gets whether the other thread has finished.
    released: mpsc::UnboundedSender<bool>,
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let (node, (done, finished)) = (self.node.clone(), std::sync::mpsc::channel());
        std::thread::spawn(move || done.send(node.upgrade().map(|node| node.peers().len())));
        let _ = self.released.send(finished.recv_timeout(Duration::from_secs(5)).is_ok());
    }
}

pub(crate) async fn an_owner_is_dropped_under_no_lock(net: impl Net) {
    let [a, b] = ["a", "b"].map(|name| net.node(name, |config| config));
    let (released, mut outcomes) = mpsc::unbounded_channel();
    let [at_a, at_b] = [&a, &b].map(|node| {
        let (node, released) = (node.downgrade(), released.clone());
        move || {
            Bytes::from_owner(Pooled {
                bytes: vec![7; 100_000],
                node: node.clone(),
                released: released.clone(),
            })
        }
    });
    SHARED.serve_with(&b, at_b.clone(), async |pooled, _, _| Ok(message(pooled(), 0))).unwrap();
    b.on_call_bytes("raw", move |_, _| std::future::ready(Ok::<_, String>(at_b()))).unwrap();
    let typed = SHARED.call(&a, b.address(), &message(at_a(), 0));
    typed.await.unwrap();
    a.peer(b.address()).unwrap().call_shared("raw", at_a()).await.unwrap();
    for _ in 0..4 {
        assert_eq!(outcomes.recv().await, Some(true));
    }
}

#[test]
fn ciborium_reads_a_field_of_any_length() {
    for len in [0, 4096, 4097, 100_000] {
        let (sent, mut encoded) = (message(Bytes::from_owner(content(len)), len), Vec::new());
        ciborium::into_writer(&sent, &mut encoded).unwrap();
        assert!(ciborium::from_reader::<Shared, _>(&encoded[..]).unwrap() == sent, "{len}");
    }
}
