//! A node's context may hold a token, so it goes only to the peers that get a request.

use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{CallContext, Method};
use kit::{Testbed, new_identity};
use tokio::time::sleep;

use crate::node::tell;

/// No handler shows a context that came without a request, so this counts the bytes on the wire.
#[tokio::test(start_paused = true)]
async fn only_a_request_makes_the_context_travel() {
    const PING: Method<(), ()> = Method::new("ping");
    const TOKEN_BYTES: usize = 7900;
    let (bed, identity) = (Testbed::new(Pipe::default()), new_identity());
    let [server, client] = [(); 2].map(|()| bed.node(&identity, |config| config));
    let [to_client, _] = bed.join(&server, &client);
    PING.serve(&server, async |_, ()| Ok(())).unwrap();
    client.connect(&server).await;
    sleep(Duration::from_secs(5)).await;

    for has_request in [false, true, false] {
        let before = bed.bytes(to_client);
        let token = CallContext::new().with("token", "x".repeat(TOKEN_BYTES)).unwrap();
        server.set_context(&token).unwrap();
        PING.call(&*client, server.address(), &()).await.unwrap();
        client.to(&server).tell(tell(0)).unwrap();
        server.to(&client).send_gossip(&7_u64).unwrap();
        if has_request {
            server.to(&client).tell(tell(0)).unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        let sent = bed.bytes(to_client) - before;
        assert_eq!(sent > TOKEN_BYTES as u64, has_request, "{sent} bytes");
    }
}
