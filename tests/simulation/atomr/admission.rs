//! Who may take part in a `Cluster`.

use std::cell::Cell;
use std::sync::Arc;

use atomr_cluster::{ClusterEventBus, DaemonConfig, spawn_daemon};
use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, JoinError, join_through};
use cluster_quic::cli_support::{NoReport, Request, operate};
use cluster_quic::handles::Intercepted;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{CallContext, ClusterTransport, Config, Method, Peer};

use super::world::{CLUSTER, Recipe, World, address, host_name};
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

fn is_ours_or_for_stock(request: &Intercepted) -> bool {
    is_ours(request.peer()) || request.name() == "stock"
}

fn with_token(node: &ClusterTransport) {
    node.set_context(&CallContext::new().with("token", "7").unwrap()).unwrap();
    guard(node, |request| request.context().get("token") == Some("7"));
}

async fn outsider_stays_out(seed: u64, recipe: Recipe, prepare: fn(&ClusterTransport)) -> String {
    let mut world = World::new(seed, &[0, 1]);
    world.prepare = prepare;
    let mut world = world.form(3, recipe).await;
    world.prepare = |_| {};
    let outsider = world.start(9, CLUSTER).await;
    world.run(secs(30)).await;
    assert!(!world[outsider].cluster().down(&world[0].address()));
    assert!(world.agree(&[0, 1, 2]), "{}", world.describe());
    world[outsider].waits_for().await
}

async fn outsider_is_told_the_request(seed: u64, prepare: fn(&ClusterTransport)) {
    let reason = outsider_stays_out(seed, CLUSTER, prepare).await;
    let step = "must allow the call `cluster-quic/join`, but has refused it: refused";
    assert!(reason.contains(step), "{reason}");
}

#[test]
fn node_that_the_interceptor_refuses_cannot_join() {
    repeat("interceptor_refuses", 1, async |seed| {
        outsider_is_told_the_request(seed, |node| guard(node, |it| is_ours(it.peer()))).await;
        // A guest may use a handler, and nothing else.
        outsider_is_told_the_request(seed, |node| guard(node, is_ours_or_for_stock)).await;
    });
}

#[test]
fn node_without_the_token_cannot_join() {
    repeat("without_the_token", 1, async |seed| {
        outsider_is_told_the_request(seed, with_token).await;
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

#[tokio::test(start_paused = true)]
async fn stranger_does_not_get_the_token_of_members_without_an_interceptor() {
    thread_local!(static HAS_SEEN_TOKEN: Cell<bool> = const { Cell::new(false) });
    let mut world = World::new(1, &[0, 1]);
    world.prepare =
        |node| node.set_context(&CallContext::new().with("token", "7").unwrap()).unwrap();
    let mut world = world.form(3, CLUSTER).await;
    world.crash(2);
    world.seeds = vec![address(8).to_string()];
    world.prepare = |node| {
        guard(node, |request| {
            HAS_SEEN_TOKEN.set(HAS_SEEN_TOKEN.get() || request.context().get("token").is_some());
            false
        });
    };
    world.start(2, CLUSTER).await;
    world.run(secs(30)).await;
    assert!(!HAS_SEEN_TOKEN.get());
}

/// As while an interceptor is rolled out.
#[tokio::test(start_paused = true)]
async fn node_with_an_interceptor_joins_members_without_one() {
    let mut world = World::formed(1, 3, CLUSTER).await;
    world.prepare = |node| guard(node, |request| is_ours(request.peer()));
    world.start(3, CLUSTER).await;
    world.settle(secs(5)).await;
}

#[test]
fn admit_alone_decides_who_joins() {
    repeat("admit_alone_decides", 1, async |seed| {
        let recipe = Recipe::Cluster(|builder| builder.admit(is_ours));
        for prepare in [(|node| guard(node, |_| false)) as fn(&_), |node| guard(node, |_| true)] {
            let reason = outsider_stays_out(seed, recipe, prepare).await;
            assert!(reason.contains("does not say whether it is in a cluster"), "{reason}");
        }
    });
}

#[tokio::test(start_paused = true)]
async fn each_request_of_an_operator_has_a_name_and_only_ready_is_open() {
    let mut world = World::new(1, &[0, 1]);
    world.prepare =
        |node| guard(node, |it| is_ours_or_for_stock(it) || it.name() == "cluster-quic/members");
    let mut world = world.form(3, CLUSTER).await;
    let guest =
        world.simulation.start(Config::builder("sys").build().unwrap(), &host_name(9)).unwrap();
    let ask = async |request| operate(&guest, &address(0), &request, secs(5)).await;
    assert_eq!(ask(Request::Status).await.unwrap().status, "up");
    assert_eq!(ask(Request::Members).await.unwrap().members.len(), 3);
    for (request, method) in
        [(Request::Down(address(1)), "cluster-quic/down"), (Request::Found, "cluster-quic/found")]
    {
        assert_eq!(ask(request).await, Err(NoReport::Refused { method, reason: "refused".into() }));
    }
    world.run(secs(30)).await;
    assert!(world.agree(&[0, 1, 2]), "{}", world.describe());
}

/// Such a program starts to serve after it has joined.
#[tokio::test(start_paused = true)]
async fn nodes_that_defer_serving_let_each_other_join() {
    let simulation = Simulation::new(1, Link::new());
    let mut clusters = Vec::new();
    for host in 0..2 {
        let config = Config::builder("sys").defer_serving().build().unwrap();
        let node = simulation.start(config, &host_name(host)).unwrap();
        with_token(&node);
        let system = ActorSystem::create("sys", Default::default()).await.unwrap();
        let cluster = Cluster::builder(&system, &node).join([address(0)]).unwrap();
        cluster.joined_within(secs(10)).await.unwrap();
        clusters.push(cluster);
    }
    assert_eq!(clusters[1].snapshot().state.members.len(), 2);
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
