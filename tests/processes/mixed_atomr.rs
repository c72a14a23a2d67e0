//! atomr's actors and daemon on a node of the latest release, against the present code.

use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::Cluster;
use cluster_quic::{ClusterTransport, Config, DevCa};
use kit::Folder;

use super::{OLD, ReleaseProcess, in_each_mix_over};

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn messages_to_actors_are_handled() {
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
async fn a_cluster_waits_beside_daemons_and_changes_nothing() {
    let certs = Folder::new();
    let identity = DevCa::load_or_create(&*certs).unwrap().identity(&["127.0.0.1"]).unwrap();
    let config = Config::builder("demo").bind(([127, 0, 0, 1], 0).into()).build().unwrap();
    let node = ClusterTransport::bind(config, &identity).unwrap();
    let own = node.address().to_string();
    let (seed, seed_address) = ReleaseProcess::start_over("daemon", OLD, &certs, "demo");
    seed.run(&own);
    seed.run("found");

    let system = ActorSystem::create("demo", Default::default()).await.unwrap();
    let cluster = Cluster::builder(&system, &node).join([&own, &seed_address]).unwrap();
    cluster.found();
    let reason = cluster.joined_within(Duration::from_secs(8)).await.unwrap_err().to_string();
    assert!(
        reason.contains(&format!("{seed_address} runs atomr's daemon or an older")),
        "{reason}"
    );
    assert_eq!(seed.ask("up?"), seed_address);
}
