//! Sends a node any bytes as a batch of calls.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::fuzz_support::{Stranger, batch_responses};
use cluster_quic::{Address, ClusterTransport, Config, InProcessNetwork};
use tokio::time::timeout;

/// The input is a whole stream, and also the rest of a batch after its id. Read as responses, it must not cause a panic either.
pub(crate) async fn visit(data: &[u8]) {
    let _ = batch_responses(data);
    let network = InProcessNetwork::new();
    let config = Config::builder("fuzz").build().unwrap();
    let node = ClusterTransport::in_process(config, &network, "victim").unwrap();
    let echo = |_, request: Bytes| async move { Ok::<_, String>(request.repeat(2)) };
    node.on_call_bytes("e", echo).unwrap();
    node.on_call_bytes("w", |_, _| std::future::pending::<Result<Bytes, String>>()).unwrap();

    let from: Address = "akka.quic://fuzz@stranger:1".parse().unwrap();
    let stranger = Stranger::dial(&network, &from, node.address()).await.unwrap();
    let mut control = stranger.open().await.unwrap();
    control.write(Stranger::hello("fuzz", &from, node.address())).await;
    let exchange =
        |bytes: Vec<u8>| timeout(Duration::from_secs(1), stranger.exchange(bytes.into()));
    let _ = exchange(data.into()).await;
    let opening = &b"\0\0\0\x0a\x04\0\0\0\0\0\0\0\x07"[..];
    if let Ok(received) = exchange([opening, data].concat()).await {
        let responses = batch_responses(&received).expect("well-formed responses");
        let calls = BTreeSet::from_iter(responses.iter().map(|(index, _)| *index));
        assert_eq!(calls.len(), responses.len(), "a call has two responses");
        assert!(calls.iter().all(|index| *index < data[0]));
    }

    let good = b"\x01\0\0\0\x0d\0\0\0\0\0\0\0\x03\xe8\x01e\0a";
    let received = exchange([opening, good].concat()).await.unwrap();
    assert_eq!(batch_responses(&received).unwrap(), [(0, &b"\0aa"[..])], "the node serves on");
    drop((control, stranger));
    node.shutdown(Duration::from_millis(100)).await;
}
