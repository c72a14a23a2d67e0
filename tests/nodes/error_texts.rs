//! An error says what to do, and whom it concerns.

use cluster_quic::{Method, Topic};
use kit::Random;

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
