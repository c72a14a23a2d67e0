//! An error says what to do, and whom it concerns.

use std::time::Duration;

use cluster_quic::{Method, Topic};
use kit::Random;
use tokio::time::sleep;

use crate::node::in_process;

#[tokio::test(start_paused = true)]
async fn a_message_that_is_too_large_names_the_cure() {
    let ([a, b], mut random) = (in_process(|config| config), Random::new(1));
    // The period is longer than the window of the compression.
    let period = Vec::from_iter((0..1 << 16).map(|_| random.below(256) as u8));
    let noise = serde_bytes::ByteBuf::from(period.repeat(20 * 16));
    let tell = Topic::new("topic").tell(&a, b.address(), &noise).unwrap_err();
    let call = Method::<_, ()>::new("method").call(&a, b.address(), &noise).await.unwrap_err();
    for text in [tell.to_string(), call.to_string()] {
        assert!(text.contains("`open_stream`"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_names_its_side() {
    const SLOW: Method<(), ()> = Method::new("slow");
    const SECOND: Duration = Duration::from_secs(1);
    let [a, b] = in_process(|config| config);
    SLOW.serve(&b, |_, ()| std::future::pending()).unwrap();
    let refusal = async || {
        sleep(SECOND).await;
        SLOW.call(&a, b.address(), &()).await.unwrap_err().to_string()
    };
    // This call keeps `b` draining.
    tokio::spawn(SLOW.call(&a, b.address(), &()));
    sleep(SECOND).await;
    assert_eq!(
        tokio::join!(b.shutdown(5 * SECOND), refusal()).1,
        "`slow`: the peer is shutting down"
    );
    a.shutdown(SECOND).await;
    assert_eq!(refusal().await, "`slow`: this node is shutting down");
}
