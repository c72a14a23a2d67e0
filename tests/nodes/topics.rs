//! Messages of a topic that arrive together.

use std::future::ready;

use cluster_quic::errors::FlushError;
use cluster_quic::{ClusterTransport, Topic};

use crate::node::in_process;

const TOPIC: Topic<u8> = Topic::new("topic");

#[tokio::test(start_paused = true)]
async fn a_change_of_handlers_holds_from_the_next_message() {
    let changes: [fn(ClusterTransport); 2] = [
        |node| assert!(node.remove_handler(TOPIC)),
        |node| node.intercept_incoming(|_| ready(Err::<(), _>("refused"))).unwrap(),
    ];
    for change in changes {
        let [a, b] = in_process(|config| config);
        let served = TOPIC.serve_with(&b, b.downgrade(), move |node, _, n| async move {
            if n == 3 {
                change(node.upgrade().unwrap());
            }
        });
        served.unwrap();
        (1..=10).for_each(|n| TOPIC.tell(&a, b.address(), &n).unwrap());
        let flushed = a.peer(b.address()).unwrap().flush().await;
        assert_eq!(flushed, Err(FlushError::Lost { frames: 7 }));
    }
}
