//! A large value does not hold up the task that its worker has woken last.

use std::sync::mpsc;
use std::time::Duration;

use serde_bytes::ByteBuf;

use super::encoded;
use crate::payload::cbor::decode;
use crate::util::yielding::LONG_WORK;

/// Whether another worker runs a task that was spawned just before `work`, while the first worker stays busy.
fn is_taken_over(work: impl FnOnce() + Send + 'static) -> bool {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let busy = runtime.spawn(async {
        let (ran, has_run) = mpsc::channel();
        tokio::spawn(async move { ran.send(()) });
        work();
        has_run.recv_timeout(Duration::from_secs(10)).is_ok()
    });
    runtime.block_on(busy).unwrap()
}

#[test]
fn another_worker_takes_over_during_a_large_encoding() {
    assert!(is_taken_over(|| drop(encoded(&vec![7_u8; LONG_WORK]))));
    assert!(is_taken_over(|| drop(encoded(&vec!["seven"; LONG_WORK]))));
    assert!(is_taken_over(|| drop(encoded(&ByteBuf::from(vec![7; LONG_WORK])))));
}

#[test]
fn another_worker_takes_over_during_a_large_decoding() {
    let payload = encoded(&vec![7_u8; LONG_WORK]);
    assert!(is_taken_over(move || drop(decode::<Vec<u8>>(&payload).unwrap())));
}
