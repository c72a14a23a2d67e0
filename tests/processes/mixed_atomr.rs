//! A `Cluster` and atomr's daemon on a node of the latest release, against the present code.

use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::Cluster;
use cluster_quic::{ClusterTransport, Config, DevCa};
use kit::Folder;

use super::{NEW, OLD, ReleaseProcess};

fn neither_joins_nor_founds(running: &'static str, starting: &'static str) {
    let certs = Folder::new();
    DevCa::load_or_create(&*certs).unwrap();
    let (member, member_address) = ReleaseProcess::start_over("cluster", running, &certs, "demo");
    let (joiner, joiner_address) = ReleaseProcess::start_over("cluster", starting, &certs, "demo");
    member.run(&joiner_address);
    joiner.run(&member_address);
    // The member has no seed that leads to the joiner, so only its responses can show it.
    member.run("found-alone");
    member.until("members?", |members| members == "1");
    joiner.run("found");
    let reason = joiner.ask("waits-for?");
    assert!(reason.contains(&format!("{member_address} runs atomr")), "{reason}");
    assert_eq!([member.ask("members?"), joiner.ask("members?")], ["1", "0"]);
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn new_node_waits_beside_an_old_member() {
    neither_joins_nor_founds(OLD, NEW);
}

#[test]
#[ignore = "run by .ci/mixed-versions"]
fn old_node_waits_beside_a_new_member() {
    neither_joins_nor_founds(NEW, OLD);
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
