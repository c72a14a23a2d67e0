//! A request that has no other choice waits for a closed port as it would for a silent peer. Any other moves on at once.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster_quic::errors::AssociationError;
use cluster_quic::group::Group;
use cluster_quic::tonic::Channel;
use cluster_quic::{CallError, ClusterTransport};
use futures_util::future::{BoxFuture, FutureExt};
use interop::{Message, TestClient};
use kit::hosts::{Lan, ipv4};

use crate::node::PORT;
use crate::server::{NOTE, Server, WHO, address};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Goes to host 2 alone, and returns its error.
type Request = fn(ClusterTransport) -> BoxFuture<'static, Option<String>>;

fn failure<T>(result: Result<T, impl std::fmt::Debug>) -> Option<String> {
    result.err().map(|error| format!("{error:?}"))
}

fn group(node: &ClusterTransport) -> Group {
    Group::new(node, [address(ipv4(2))])
}

async fn rpc(channel: Channel) -> Option<String> {
    failure(TestClient::new(channel).unary(Message::default()).await)
}

const CHANNEL: Request = |node| rpc(Channel::new(&node, &address(ipv4(2)))).boxed();

const FAILING_FAST: [(&str, Request); 6] = [
    ("all", |node| async move { failure(group(&node).all(WHO, &()).await) }.boxed()),
    ("quorum", |node| async move { failure(group(&node).quorum(1, WHO, &()).await) }.boxed()),
    ("any", |node| async move { failure(group(&node).any(WHO, &()).fail_fast().await) }.boxed()),
    ("channel to a group", |node| rpc(Channel::to_group(&group(&node))).boxed()),
    ("fail_fast", |node| WHO.call(&node, &address(ipv4(2)), &()).fail_fast().map(failure).boxed()),
    ("broadcast", |node| {
        async move {
            let failed = NOTE.broadcast(&node, [address(ipv4(2))], &()).await;
            failed.first().map(|(_, error)| format!("{error:?}"))
        }
        .boxed()
    }),
];

/// Makes all `requests`, and starts their server after `delay`.
fn succeed_with_a_late_server(requests: &[(&str, Request)], delay: Duration, has_left: bool) {
    let Some(lan) = Lan::or_skip() else { return };
    let (client, far) = (Server::start(&lan.host(1), ipv4(1)), lan.host(2));
    if has_left {
        let first = Server::start(&far, ipv4(2));
        assert_eq!(client.runtime.block_on(CHANNEL(client.node.clone())), None);
        first.runtime.block_on(first.node.shutdown(kit::LIMIT));
    }
    let start = |(name, request): &(_, Request)| {
        (*name, client.runtime.spawn(request(client.node.clone())))
    };
    let started = Vec::from_iter(requests.iter().map(start));
    sleep(delay);
    let _server = Server::start(&far, ipv4(2));
    for (name, request) in started {
        assert_eq!(client.runtime.block_on(request).unwrap(), None, "{name}");
    }
}

#[test]
fn requests_that_fail_fast_reach_a_server_that_starts_a_moment_later() {
    succeed_with_a_late_server(&FAILING_FAST, 300 * MILLISECOND, false);
}

#[test]
fn channel_reaches_a_server_that_starts_4_s_later() {
    succeed_with_a_late_server(&[("channel", CHANNEL)], 4000 * MILLISECOND, false);
}

#[test]
fn requests_reach_a_server_that_has_said_goodbye_and_restarts() {
    succeed_with_a_late_server(&[("channel", CHANNEL), FAILING_FAST[0]], 300 * MILLISECOND, true);
}

#[test]
fn requests_fail_after_their_grace_and_later_ones_at_once() {
    let Some(lan) = Lan::or_skip() else { return };
    let (client, _far) = (Server::start(&lan.host(1), ipv4(1)), lan.host(2));
    let time = |request: Request| {
        let begin = Instant::now();
        let error = client.runtime.block_on(request(client.node.clone())).unwrap();
        assert!(error.contains("PortClosed"), "{error}");
        begin.elapsed()
    };
    assert!((1000..3000).contains(&time(FAILING_FAST[0].1).as_millis()));
    for (name, request) in FAILING_FAST {
        assert!(time(request) < 500 * MILLISECOND, "{name}");
    }
    assert!(time(CHANNEL) < 6000 * MILLISECOND);
    assert!(time(CHANNEL) < 500 * MILLISECOND);
}

#[test]
fn any_and_a_quorum_move_on_at_once() {
    let Some(lan) = Lan::or_skip() else { return };
    let [client, _alive] = [1, 2].map(|n| Server::start(&lan.host(n), ipv4(n)));
    let _closed = [3, 4, 5, 6].map(|n| lan.host(n));
    let members = Group::new(&client.node, (2..=6).map(|n| address(ipv4(n))));
    client.runtime.block_on(async {
        WHO.call(&client.node, &address(ipv4(2)), &()).await.unwrap();
        let begin = Instant::now();
        for _ in 0..20 {
            assert_eq!(members.any(WHO, &()).await, Ok(ipv4(2)));
            members.quorum(1, WHO, &()).await.unwrap();
        }
        assert!(begin.elapsed() < 900 * MILLISECOND, "{:?}", begin.elapsed());
    });
}

#[test]
fn discover_gives_a_late_replica_its_keys() {
    for delay in [300, 2000, 4000] {
        let Some(lan) = Lan::or_skip() else { return };
        let [client, _early] = [1, 2].map(|n| Server::start(&lan.host(n), ipv4(n)));
        let (node, far) = (client.node.clone(), lan.host(3));
        let owners = client.runtime.spawn(async move {
            let names = [2, 3].map(|n| format!("{}:{PORT}", ipv4(n)));
            let found = Group::discover(&node, names).await.unwrap();
            let right = Group::new(&node, [2, 3].map(|n| address(ipv4(n))));
            for key in (0..100_u32).map(u32::to_be_bytes) {
                let owner: IpAddr = found.owners(key, 1).any(WHO, &()).await.unwrap();
                assert_eq!([address(owner)], *right.owners(key, 1).members());
            }
        });
        sleep(delay * MILLISECOND);
        let _late = Server::start(&far, ipv4(3));
        client.runtime.block_on(owners).unwrap();
    }
}

#[test]
fn three_tries_outlast_a_quick_restart() {
    let Some(lan) = Lan::or_skip() else { return };
    let (client, far) = (Server::start(&lan.host(1), ipv4(1)), lan.host(2));
    let (first, node) = (Server::start(&far, ipv4(2)), client.node.clone());
    assert_eq!(client.runtime.block_on(CHANNEL(node.clone())), None);
    let three_tries = move |n: u32| {
        let node = node.clone();
        async move {
            tokio::time::sleep(n * 10 * MILLISECOND).await;
            for _ in 0..3 {
                CHANNEL(node.clone()).await?;
                tokio::time::sleep(100 * MILLISECOND).await;
            }
            Some(n)
        }
    };
    let rpcs = Vec::from_iter((0..200).map(|n| client.runtime.spawn(three_tries(n))));
    sleep(300 * MILLISECOND);
    drop(first);
    sleep(500 * MILLISECOND);
    let _second = Server::start(&far, ipv4(2));
    let failed = rpcs.into_iter().filter_map(|rpc| client.runtime.block_on(rpc).unwrap());
    assert_eq!(Vec::from_iter(failed), [0_u32; 0]);
}

#[test]
fn calls_and_tells_are_not_sent_to_a_dead_process() {
    let Some(lan) = Lan::or_skip() else { return };
    let (client, far) = (Server::start(&lan.host(1), ipv4(1)), lan.host(2));
    let (first, to) = (Server::start(&far, ipv4(2)), address(ipv4(2)));
    client.runtime.block_on(WHO.call(&client.node, &to, &())).unwrap();
    drop(first);
    let peer = client.node.peer(&to).unwrap();
    let failed = client.runtime.block_on(peer.call::<u8>("echo", &7_u8).fail_fast());
    assert!(
        matches!(failed, Err(CallError::Unreachable { reason: AssociationError::PortClosed, .. })),
        "{failed:?}"
    );
    let call = client.runtime.spawn(WHO.call(&client.node, &to, &()));
    NOTE.tell(&client.node, &to, &()).unwrap();
    sleep(200 * MILLISECOND);
    let second = Server::start(&far, ipv4(2));
    assert_eq!(client.runtime.block_on(call).unwrap(), Ok(ipv4(2)));
    client.runtime.block_on(peer.flush()).unwrap();
    assert_eq!(second.notes.load(Relaxed), 1);
}

#[test]
fn shutdown_delivers_tells_once_the_rejections_have_ended() {
    let Some(lan) = Lan::or_skip() else { return };
    let (client, far) = (Server::start(&lan.host(1), ipv4(1)), lan.host(2));
    let (server, to) = (Server::start(&far, ipv4(2)), address(ipv4(2)));
    client.runtime.block_on(WHO.call(&client.node, &to, &())).unwrap();
    far.set_firewall(&["meta l4proto udp reject"]);
    NOTE.tell(&client.node, &to, &()).unwrap();
    sleep(300 * MILLISECOND);
    NOTE.tell(&client.node, &to, &()).unwrap();
    let (node, begin) = (client.node.clone(), Instant::now());
    let shutdown = client.runtime.spawn(async move { node.shutdown(8000 * MILLISECOND).await });
    sleep(200 * MILLISECOND);
    far.set_firewall(&[]);
    let report = client.runtime.block_on(shutdown).unwrap();
    assert_eq!(server.notes.load(Relaxed), 2, "{report:?} after {:?}", begin.elapsed());
    assert!(begin.elapsed() < 4000 * MILLISECOND);
}

#[test]
fn channel_reaches_a_restarting_server_that_a_tell_has_dialled_first() {
    let Some(lan) = Lan::or_skip() else { return };
    let config = crate::node::config(ipv4(1)).dial_timeout(3000 * MILLISECOND);
    let (client, far) = (Server::with_config(&lan.host(1), ipv4(1), config), lan.host(2));
    let first = Server::start(&far, ipv4(2));
    assert_eq!(client.runtime.block_on(CHANNEL(client.node.clone())), None);
    // The grace of the first dial passes.
    sleep(3200 * MILLISECOND);
    first.runtime.block_on(first.node.shutdown(kit::LIMIT));
    NOTE.tell(&client.node, &address(ipv4(2)), &()).unwrap();
    sleep(400 * MILLISECOND);
    let rpc = client.runtime.spawn(CHANNEL(client.node.clone()));
    sleep(300 * MILLISECOND);
    let _second = Server::start(&far, ipv4(2));
    assert_eq!(client.runtime.block_on(rpc).unwrap(), None);
}
