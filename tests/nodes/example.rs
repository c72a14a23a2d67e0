use cluster_quic::{ClusterTransport, Config, Event, InProcessNetwork, Method};

const DOUBLE: Method<u32, u32> = Method::new("double");

/// Starts one of your nodes. This one only serves a call.
fn start(network: &InProcessNetwork, name: &str) -> ClusterTransport {
    let config = Config::builder("demo").build().unwrap();
    let node = ClusterTransport::in_process(config, network, name).unwrap();
    DOUBLE.serve(&node, |_from, n| async move { Ok(2 * n) }).unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn calls_go_on_after_a_cut_and_after_a_crash() {
    let network = InProcessNetwork::new();
    let (a, b) = (start(&network, "a"), start(&network, "b"));
    let mut events = a.events();
    let to = b.address().clone();
    let double = async || DOUBLE.call(&a, &to, &21).await;
    assert_eq!(double().await.unwrap(), 42);

    // From now on nothing passes between the two, and both notice it at once.
    network.cut(a.address(), b.address());
    while !matches!(events.recv().await, Some(Event::PeerDown { .. })) {}
    // The call waits ten seconds for a connection. They pass at once here.
    double().await.unwrap_err();
    network.heal(a.address(), b.address());
    assert_eq!(double().await.unwrap(), 42);

    // The process dies, and another one takes its place.
    network.kill(b.address());
    let _next = start(&network, "b");
    assert_eq!(double().await.unwrap(), 42);
}
