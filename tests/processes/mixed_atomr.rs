//! atomr's actors and daemon on a node of the latest release, against the present code.

use std::time::Duration;

use atomr_cluster::MemberStatus;
use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::Cluster;
use cluster_quic::{ClusterTransport, Config, DevCa};
use kit::Folder;
use tokio::time::{sleep, timeout};

use super::{LIMIT, OLD, ReleaseProcess, in_each_mix_over};

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn messages_to_actors_are_reported_lost_and_never_misread() {
    in_each_mix_over("actors", |sender, receiver| {
        receiver.run("spawn actor");
        sender.run("tell actor");
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn death_watch_reports_missing_and_stopped_actors() {
    in_each_mix_over("actors", |watcher, target| {
        for name in ["first", "second", "living"] {
            target.run(&format!("spawn {name}"));
            watcher.run(&format!("watch {name}"));
        }
        watcher.run("watch missing");
        watcher.until("terminated?", |names| names == "missing");
        target.run("stop first");
        watcher.until("terminated?", |names| names == "missing first");
        watcher.run("stop-remote second");
        watcher.until("terminated?", |names| names == "missing first second");
        watcher.run("tell living");
        assert_eq!(watcher.ask("terminated?"), "missing first second");
    });
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn death_watch_survives_reconnects() {
    in_each_mix_over("actors", |watcher, target| {
        for name in ["first", "second", "living"] {
            target.run(&format!("spawn {name}"));
            watcher.run(&format!("watch {name}"));
        }
        for closing in [watcher, target] {
            let before = closing.ask("connections?");
            closing.run("disconnect");
            watcher.run("tell living");
            assert_ne!(closing.ask("connections?"), before);
            assert_eq!(watcher.ask("terminated?"), "");
        }
        target.run("stop first");
        watcher.until("terminated?", |names| names == "first");
        // The watched node must dial to report this one.
        target.run("disconnect");
        target.run("stop second");
        watcher.until("terminated?", |names| names == "first second");
        watcher.run("tell living");
        assert_eq!(watcher.ask("terminated?"), "first second");
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/mixed-versions"]
async fn a_cluster_joins_daemons_admits_one_and_leaves() {
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let config = Config::builder("demo").bind(([127, 0, 0, 1], 0).into()).build().unwrap();
    let node = ClusterTransport::bind(config, &identity).unwrap();
    let own = node.address().to_string();
    let [(seed, seed_address), (joiner, joiner_address)] = [(); 2].map(|()| {
        let (daemon, address) = ReleaseProcess::start_over("daemon", OLD, &certs, "demo");
        daemon.run(&own);
        (daemon, address)
    });
    seed.run("found");

    let system = ActorSystem::create("demo", Default::default()).await.unwrap();
    let cluster = Cluster::builder(&system, &node).lease(Duration::from_secs(4));
    let cluster = cluster.join([&seed_address]).unwrap();
    timeout(LIMIT, cluster.joined()).await.unwrap().unwrap();
    joiner.run("join");

    let all = sorted([&own, &seed_address, &joiner_address]);
    for daemon in [&seed, &joiner] {
        daemon.until("up?", |up| up == all);
    }
    let up = || {
        let members = cluster.snapshot().state.members.into_iter();
        sorted(members.filter(|it| it.status == MemberStatus::Up).map(|it| it.address))
    };
    let listed = async {
        while up() != all {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LIMIT, listed).await.unwrap_or_else(|_| panic!("the `Cluster` lists {}", up()));

    timeout(LIMIT, cluster.leave()).await.unwrap().unwrap();
    let rest = sorted([&seed_address, &joiner_address]);
    for daemon in [&seed, &joiner] {
        daemon.until("up?", |up| up == rest);
    }
    // Gossip between the daemons must not bring the entry back. This lasts for 20 rounds.
    for _ in 0..100 {
        sleep(Duration::from_millis(10)).await;
        assert_eq!([seed.ask("up?"), joiner.ask("up?")], [&*rest; 2]);
    }
}

/// As a daemon responds to `up?`.
fn sorted(addresses: impl IntoIterator<Item = impl ToString>) -> String {
    let mut addresses: Vec<_> = addresses.into_iter().map(|it| it.to_string()).collect();
    addresses.sort();
    addresses.join(" ")
}
