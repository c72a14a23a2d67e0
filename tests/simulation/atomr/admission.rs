//! Who may take part in a `Cluster`.

use std::cell::Cell;
use std::sync::Arc;

use atomr_cluster::{ClusterEventBus, DaemonConfig, spawn_daemon};
use cluster_quic::atomr::{JoinError, join_through};
use cluster_quic::handles::Intercepted;
use cluster_quic::{CallContext, ClusterTransport, Config, Method, Peer};

use super::world::{CLUSTER, Recipe, World, host_name};
use super::{repeat, secs};

const STOCK: Method<(), ()> = Method::new("stock");

/// The outsider runs on host 9.
fn is_ours(peer: &Peer) -> bool {
    peer.identity().is_some_and(|it| it.names().iter().all(|name| *name != host_name(9)))
}

fn guard(node: &ClusterTransport, allows: fn(&Intercepted) -> bool) {
    let hook = move |request: Intercepted| async move {
        // As when it asks a server.
        tokio::time::sleep(secs(1) / 100).await;
        if !allows(&request) {
            return Err("refused");
        }
        let _ = request.proceed().await;
        Ok(())
    };
    node.intercept_incoming(hook).unwrap();
    STOCK.serve(node, async |_, ()| panic!("a handler has run")).unwrap();
}

fn with_token(node: &ClusterTransport) {
    node.set_context(&CallContext::new().with("token", "7").unwrap()).unwrap();
    guard(node, |request| request.context().get("token") == Some("7"));
}

async fn outsider_stays_out(seed: u64, recipe: Recipe, prepare: fn(&ClusterTransport)) {
    let mut world = World::new(seed, &[0, 1]);
    world.prepare = prepare;
    let mut world = world.form(3, recipe).await;
    world.prepare = |_| {};
    let outsider = world.start(9, CLUSTER).await;
    world.run(secs(30)).await;
    assert!(!world[outsider].cluster().down(&world[0].address()));
    assert!(world.agree(&[0, 1, 2]), "{}", world.describe());
    let reason = world[outsider].waits_for().await;
    assert!(reason.contains("does not say whether it is in a cluster"), "{reason}");
}

#[test]
fn node_that_the_interceptor_refuses_cannot_join() {
    repeat("interceptor_refuses", 1, async |seed| {
        outsider_stays_out(seed, CLUSTER, |node| guard(node, |it| is_ours(it.peer()))).await;
        outsider_stays_out(seed, CLUSTER, |node| {
            guard(node, |it| is_ours(it.peer()) && it.handler() == Some(STOCK.into()));
        })
        .await;
    });
}

#[test]
fn node_without_the_token_cannot_join() {
    repeat("without_the_token", 1, async |seed| {
        outsider_stays_out(seed, CLUSTER, with_token).await;
    });
}

#[test]
fn outage_of_the_interceptor_admits_nobody_and_removes_nobody() {
    thread_local!(static IS_DOWN: Cell<bool> = const { Cell::new(false) });
    repeat("outage_of_the_interceptor", 1, async |seed| {
        let mut world = World::new(seed, &[0, 1]);
        world.prepare = |node| guard(node, |it| !IS_DOWN.get() && is_ours(it.peer()));
        let mut world = world.form(3, CLUSTER).await;
        IS_DOWN.set(true);
        // A new handler makes the node ask again about its members.
        Method::<(), ()>::new("new").serve(&world[0].node, async |_, ()| Ok(())).unwrap();
        world.prepare = |_| {};
        world.start(9, CLUSTER).await;
        world.run(secs(30)).await;
        assert!(world.agree(&[0, 1, 2]), "{}", world.describe());
    });
}

#[test]
fn stranger_at_the_address_of_a_member_does_not_get_the_token() {
    thread_local!(static HAS_SEEN_TOKEN: Cell<bool> = const { Cell::new(false) });
    repeat("does_not_get_the_token", 1, async |seed| {
        let mut world = World::new(seed, &[0, 1]);
        world.prepare = with_token;
        let mut world = world.form(3, CLUSTER).await;
        world.crash(2);
        world.prepare = |_| {};
        world
            .start(
                2,
                Recipe::Cluster(|builder| {
                    builder.admit(|peer| {
                        HAS_SEEN_TOKEN
                            .set(HAS_SEEN_TOKEN.get() || peer.context().get("token").is_some());
                        true
                    })
                }),
            )
            .await;
        world.until(secs(30), |world| world.agree(&[0, 1])).await;
        assert!(!HAS_SEEN_TOKEN.get());
    });
}

/// Its requests each carry a token, which membership does not have.
#[test]
fn interceptor_that_refuses_all_leaves_the_decision_to_admit() {
    repeat("interceptor_that_refuses_all", 1, async |seed| {
        let mut world = World::new(seed, &[0, 1]);
        world.prepare = |node| guard(node, |_| false);
        world.form(3, CLUSTER).await;
        let recipe = Recipe::Cluster(|builder| builder.admit(is_ours));
        outsider_stays_out(seed, recipe, |node| guard(node, |_| false)).await;
    });
}

#[test]
fn daemon_is_refused_with_the_cause() {
    repeat("daemon_is_refused", 1, async |seed| {
        let mut world = World::formed(seed, 3, CLUSTER).await;
        let node = world.simulation.start(Config::builder("sys").build().unwrap(), "a").unwrap();
        let (bus, config) = (ClusterEventBus::new(), DaemonConfig::default());
        let daemon = spawn_daemon(node.address().into(), Arc::new(node.clone()), bus, config);
        node.on_gossip(daemon.gossip_inbox()).unwrap();
        for _ in 0..2 {
            let joined = join_through(&node, &daemon, vec![], &world[1].address(), secs(5)).await;
            assert!(matches!(joined, Err(JoinError::Refused { .. })), "{joined:?}");
            world.run(secs(10)).await;
        }
        assert!(world.agree(&[0, 1, 2]) && world[0].cluster().is_oldest());
    });
}

#[test]
fn node_neither_joins_daemons_nor_founds_beside_them() {
    repeat("neither_joins_daemons", 2, async |seed| {
        let mut world = World::new(seed, &[0, 1, 2]).form(3, Recipe::Daemon).await;
        for host in [0, 1] {
            world.shut_down(host).await;
            world.start(host, CLUSTER).await;
        }
        world.run(secs(60)).await;
        for process in [3, 4] {
            let reason = world[process].waits_for().await;
            assert!(reason.contains("host-02:1 runs atomr's daemon"), "{reason}");
        }
        world.shut_down(2).await;
        world.start(2, CLUSTER).await;
        world.settle(secs(15)).await;
    });
}
