//! A loop over an async method lets other tasks run, even if the method never has to wait.

use std::time::Duration;

use cluster_quic::RemoteTell;

use crate::node::in_process;

async fn assert_yields<T>(name: &str, mut method: impl AsyncFnMut() -> T) {
    let other = tokio::spawn(async {});
    for _ in 0..1000 {
        method().await;
    }
    assert!(other.is_finished(), "{name} never yields");
}

#[tokio::test]
async fn methods_that_return_at_once_still_yield() {
    let [a, b] = in_process(|config| config);
    let (mut tells, mut events) = (a.tell_channel().unwrap(), a.events());
    let (peer, own) = (a.peer(b.address()).unwrap(), a.address());
    let tell = || RemoteTell::new("/x", "m", vec![]);
    peer.connect().await.unwrap();
    assert_yields("connect", async || peer.connect().await.unwrap()).await;
    assert_yields("flush", async || peer.flush().await.unwrap()).await;
    assert_yields("flush, own address", async || a.flush(own).await.unwrap_err()).await;
    assert_yields("tell, own address", async || a.tell_when_ready(own, tell()).await.unwrap_err())
        .await;
    peer.quarantine(b.incarnation());
    assert_yields("tell, quarantined", async || peer.tell_when_ready(tell()).await.unwrap_err())
        .await;
    a.shutdown(Duration::from_secs(5)).await;
    assert_yields("tell, shut down", async || peer.tell_when_ready(tell()).await.unwrap_err())
        .await;
    assert_yields("connect, shut down", async || peer.connect().await.unwrap_err()).await;
    assert_yields("Tells::recv", async || tells.recv().await).await;
    assert_yields("Events::recv", async || events.recv().await).await;
    assert_yields("shutdown", async || a.shutdown(Duration::ZERO).await).await;
}
