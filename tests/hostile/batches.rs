//! A malformed batch of calls is dropped with its reason in the log, and the connection stays.

use std::future::pending;

use cluster_quic::Method;
use kit::Log;

use crate::victim::{Victim, framed, hello};

const BATCH: u8 = 4;

/// The opening of a batch with `count` calls.
fn opening(count: u8) -> Vec<u8> {
    framed(&[&[BATCH][..], &1_u64.to_be_bytes(), &[count]].concat())
}

#[tokio::test]
async fn a_malformed_batch_is_logged_with_its_reason() {
    const GET: Method<(), ()> = Method::new("get");
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let mut victim = Victim::new().await;
    GET.serve(&victim.node, async |_, ()| pending().await).unwrap();
    let hello = hello(9);
    let connection = victim.accepted(&hello).await;

    // A batch that its caller cancels half way is not malformed.
    let (mut out, mut arriving) = connection.open_bi().await.unwrap();
    out.write_all(&opening(2)).await.unwrap();
    victim.healthy_works().await;
    out.reset(0_u8.into()).unwrap();
    assert!(arriving.read_to_end(100).await.is_err());
    assert!(!log.text().contains("malformed"), "{}", log.text());

    let request = framed(&[0, 0]);
    let cases = [
        (framed(&[BATCH, 0]), "its opening announces 2 bytes, and must have 10"),
        (opening(33), "it announces 33 calls"),
        ([opening(1), framed(&[BATCH, 0])].concat(), "a request is of kind 4"),
        ([opening(2), request.clone()].concat(), "it ends within request 1"),
        ([opening(1), request, vec![32]].concat(), "it cancels call 32"),
    ];
    for (bytes, reason) in cases {
        let (mut out, mut arriving) = connection.open_bi().await.unwrap();
        out.write_all(&bytes).await.unwrap();
        out.finish().unwrap();
        assert!(arriving.read_to_end(100).await.is_err(), "{reason}: the batch is not reset");
        let text = log.text();
        let line = text.lines().rfind(|line| line.contains("dropping a malformed batch"));
        assert!(line.is_some_and(|l| l.contains(reason) && l.contains(&hello.address)), "{text}");
    }
    assert_eq!(connection.close_reason(), None);
}
