//! Who gets the values of `set_context`, and which of them a handler sees.

use std::sync::Arc;

use cluster_quic::{CallContext, ClusterTransport, Peer, RemoteTell, Topic};
use tokio::sync::{Semaphore, mpsc};

use crate::harness::Net;
use crate::typed::pairs;

fn set_token(node: &ClusterTransport, token: &str) {
    node.set_context(&CallContext::new().with("token", token).unwrap()).unwrap();
}

fn token(from: &Peer) -> String {
    from.context().get("token").unwrap().into()
}

pub(crate) async fn queued_messages_see_a_rotated_token(net: impl Net) {
    const NOTE: Topic<u32> = Topic::new("note");
    for [a, b] in pairs(&net) {
        let ((seen, mut tokens), gate) = (mpsc::unbounded_channel(), Arc::new(Semaphore::new(9)));
        let served = NOTE.serve_with(&b, (seen, gate.clone()), async |(seen, gate), from, _| {
            seen.send(token(&from)).unwrap();
            gate.acquire().await.unwrap().forget();
        });
        served.unwrap();
        set_token(&a, "old");
        (0..600).for_each(|n| NOTE.tell(&a, b.address(), &n).unwrap());
        for _ in 0..10 {
            assert_eq!(tokens.recv().await.unwrap(), "old");
        }
        set_token(&a, "new");
        // No request of `a` follows. The context travels before this acknowledgement of `a`, in the same lane.
        if a.address() != b.address() {
            a.on_tell(async |_| {}).unwrap();
            b.tell(a.address(), RemoteTell::new("t", "", [])).unwrap();
            b.flush(a.address()).await.unwrap();
        }
        gate.add_permits(600);
        for n in 10..600 {
            assert_eq!(tokens.recv().await.unwrap(), "new", "message {n}");
        }
    }
}
