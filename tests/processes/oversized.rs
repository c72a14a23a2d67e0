//! A message far over the limit is refused without a copy, for which the process may have no memory.

use std::fmt::Debug;

use bytes::Bytes;
use cluster_quic::raw::RemoteTellRef;
use cluster_quic::{
    ClusterTransport, Config, Feed, GossipTopic, InProcessNetwork, Method, Topic, Upload,
};
use futures_util::stream;
use kit::process::child;

use crate::ALLOCATED;

#[test]
fn an_oversized_message_is_not_copied() {
    assert!(child("oversized::sender").status().unwrap().success());
}

#[tokio::test]
#[ignore = "runs in a process of its own, because it counts all allocations"]
async fn sender() {
    let (network, config) = (InProcessNetwork::new(), Config::builder("demo").build().unwrap());
    let [a, b] = ["a", "b"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    let (to, bytes) = (&a.peer(b.address()).unwrap(), &*vec![0; 600 << 20].leak());
    let text = str::from_utf8(bytes).unwrap();
    let before = ALLOCATED.peak_usage();
    let check = |case: &str, error: &dyn Debug, expected: &str| {
        assert!(format!("{error:?}").contains(expected), "{case}: {error:?}");
        assert!(ALLOCATED.peak_usage() - before < 8 << 20, "{case} was copied");
    };

    check("a topic's text", &Topic::new("t").tell(&a, to, &text), "TooLarge");
    check("a topic's array", &Topic::new("t").tell(&a, to, &bytes), "TooLarge");
    check(
        "a topic's bytes",
        &Topic::new("t").tell(&a, to, &serde_bytes::Bytes::new(bytes)),
        "TooLarge",
    );
    check("a gossip topic", &GossipTopic::new("t").send(&a, to, &text), "TooLarge");
    check("a method", &Method::<_, ()>::new("m").call(&a, to, &Some(text)).await, "TooLarge");
    check("a feed", &Feed::<_, ()>::new("f").subscribe(&a, to, &text).await, "TooLarge");
    check("an upload", &Upload::<_, (), ()>::new("u").open(&a, to, &text).await, "TooLarge");
    check("raw gossip", &to.send_gossip(text), "TooLarge");
    check("a raw call", &to.call::<()>("m", text).await, "TooLarge");
    check("a call's bytes", &to.call_bytes("m", bytes).await, "TooLarge");
    check("shared bytes", &to.call_shared("m", Bytes::from_static(bytes)).await, "TooLarge");
    check("a call's name", &to.call_bytes(text, []).await, "TooLarge");
    let tell = RemoteTellRef { target_path: "t", manifest: "", payload: bytes, sender_path: None };
    check("a raw tell", &to.tell(tell).unwrap_err().to_string(), "exceeds the limit");
    #[cfg(feature = "prost")]
    check(
        "Protobuf",
        &Topic::new("t").tell(&a, to, &cluster_quic::protobuf::Proto(Bytes::from_static(bytes))),
        "TooLarge",
    );

    b.on_call_bytes("raw", move |_, _| async move { Ok::<_, String>(bytes) }).unwrap();
    check("a raw response", &to.call_bytes("raw", []).await, "exceeds the limit");
    Method::<(), _>::new("m").serve(&b, move |_, ()| async move { Ok(text) }).unwrap();
    check("a response", &Method::<(), ()>::new("m").call(&a, to, &()).await, "exceeds the limit");
    b.on_call_bytes("fail", move |_, _| async move { Err::<Bytes, _>(text) }).unwrap();
    check("a handler's error", &to.call_bytes("fail", []).await, "Failed");
    let feed = Feed::<(), ()>::new("f");
    feed.serve(&b, async |_, ()| Ok(stream::empty())).unwrap();
    b.intercept_incoming(move |_| async move { Err(text) }).unwrap();
    check("an interceptor's error", &feed.subscribe(&a, to, &()).await, "Refused");
}
