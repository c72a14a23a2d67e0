//! A server forgets a plain client as soon as it has left, and continues its session if it comes back.

use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, ConfigBuilder, Event, InProcessNetwork, Received};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::node::{Node, tell};

const SECOND: Duration = Duration::from_secs(1);

/// In process, this system name makes the address that of a plain client.
pub(crate) fn client_config() -> ConfigBuilder {
    Config::builder("cli-1f").cluster("test")
}

fn bare(config: ConfigBuilder, network: &InProcessNetwork, host: &str) -> ClusterTransport {
    ClusterTransport::in_process(config.build().unwrap(), network, host).unwrap()
}

async fn deliver(from: &ClusterTransport, to: &ClusterTransport, n: u64) {
    from.tell(to.address(), tell(n)).unwrap();
    from.flush(to.address()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_is_forgotten_after_its_goodbye_and_a_member_is_not() {
    let network = InProcessNetwork::new();
    let server = Node::in_process(Config::builder("test"), &network, "server");
    let client = bare(client_config(), &network, "client");
    let member = bare(Config::builder("test"), &network, "member");
    for node in [&client, &member] {
        deliver(node, &server, 0).await;
        assert!(node.shutdown(SECOND).await.is_clean());
    }
    sleep(SECOND).await;
    assert_eq!(server.peer_stats(client.address()), None);
    assert!(server.peer_stats(member.address()).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_tell_whose_acknowledgement_was_lost_is_neither_lost_nor_handled_twice() {
    let network = InProcessNetwork::new();
    let server = bare(Config::builder("test"), &network, "server");
    let client = bare(client_config(), &network, "client");
    let (handled, mut all_handled) = mpsc::unbounded_channel();
    let handler = move |tell: Received| {
        handled.send(tell.payload()[0]).unwrap();
        sleep(2 * SECOND)
    };
    server.on_tell(handler).unwrap();
    for n in 0..3 {
        client.tell(server.address(), tell(n)).unwrap();
        assert_eq!(all_handled.recv().await, Some(n as u8));
        network.cut(client.address(), server.address());
        sleep(5 * SECOND).await;
        assert_eq!(server.peers(), []);
        network.heal(client.address(), server.address());
        client.flush(server.address()).await.unwrap();
    }
    assert!(all_handled.is_empty());
    assert_eq!(client.peer_stats(server.address()).unwrap().tells().acknowledged_frames, 3);
}

#[tokio::test(start_paused = true)]
async fn tells_to_a_client_continue_after_it_was_forgotten() {
    let network = InProcessNetwork::new();
    let mut server = Node::in_process(Config::builder("test"), &network, "server");
    let client = Node::in_process(client_config(), &network, "client");
    for n in 0..3 {
        client.connect(&server).await;
        deliver(&server, &client, n).await;
        server.check_ledger(client.address(), 1);
        network.cut(client.address(), server.address());
        sleep(SECOND).await;
        assert_eq!(server.peers(), []);
        network.heal(client.address(), server.address());
    }
    assert_eq!(client.numbers(&server), [0, 1, 2]);
    let events = server.events_so_far().await;
    assert_eq!(events.iter().filter(|e| matches!(e, Event::PeerReachable { .. })).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_failure_of_the_clients_handler_is_reported_once() {
    let network = InProcessNetwork::new();
    let server = bare(Config::builder("test"), &network, "server");
    let client = bare(client_config(), &network, "client");
    client.on_tell(async |tell: Received| assert_ne!(tell.payload()[0], 0)).unwrap();
    client.peer(server.address()).unwrap().connect().await.unwrap();
    server.tell(client.address(), tell(0)).unwrap();
    server.flush(client.address()).await.unwrap_err();
    network.cut(client.address(), server.address());
    sleep(SECOND).await;
    assert_eq!(server.peers(), []);
    network.heal(client.address(), server.address());
    deliver(&server, &client, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_client_stays_quarantined() {
    let network = InProcessNetwork::new();
    let server = Node::in_process(Config::builder("test"), &network, "server");
    let mut client = Node::in_process(client_config(), &network, "client");
    deliver(&client, &server, 0).await;
    server.to(&client).quarantine(client.incarnation());
    sleep(SECOND).await;
    client.tell(server.address(), tell(1)).unwrap();
    client.refused().await;
    sleep(30 * SECOND).await;
    assert_eq!(server.numbers(&client), [0]);
}

#[tokio::test(start_paused = true)]
async fn beyond_max_peers_departed_clients_stay_known() {
    const MAX_PEERS: usize = 4;
    let network = InProcessNetwork::new();
    let server = Node::in_process(Config::builder("test").max_peers(MAX_PEERS), &network, "server");
    // The second round finds the sessions of the first expired.
    for round in 0..2 {
        for n in 0..=MAX_PEERS {
            let client = bare(client_config(), &network, &format!("client-{round}-{n}"));
            deliver(&client, &server, 0).await;
            network.kill(client.address());
            sleep(SECOND).await;
            assert_eq!(server.peers().len(), n / MAX_PEERS);
        }
        // The last client gets the first entry that expires, and that lasts another 70 s.
        sleep(150 * SECOND).await;
    }
}
