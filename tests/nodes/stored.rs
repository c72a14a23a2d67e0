//! Files that users have stored keep opening. `derivation_is_that_of_the_specification` covers cluster secrets.
//!
//! Commit bc7c9ac wrote `stored/certs-v1`, with its validity periods raised to 100 years. Its keys protect nothing.

use std::time::Duration;

use cluster_quic::certs::Naming;
use cluster_quic::options::{Congestion, OnExpiry};
use cluster_quic::{ClusterTransport, Config, DevCa, IdentityFiles, Runtime, Settings};
use kit::{Folder, HOST};

#[tokio::test]
async fn certificate_folder_of_version_1_opens_and_issues_further_certificates() {
    let certs = Folder::new();
    for file in std::fs::read_dir("nodes/stored/certs-v1").unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), certs.join(file.file_name())).unwrap();
    }
    DevCa::load(&*certs).unwrap().unwrap().write_to(&*certs, "added", &[HOST]).unwrap();

    let pem = |name: &str| certs.join(format!("{name}.pem"));
    let [stored, added] = ["node", "added"].map(|name| {
        let files = IdentityFiles::new(pem(name), pem(&format!("{name}-key")), pem("ca"));
        ClusterTransport::bind(Config::builder("demo").build().unwrap(), &files.load().unwrap())
            .unwrap()
    });
    stored.peer(added.address()).unwrap().connect().await.unwrap();
}

#[test]
fn settings_file_of_version_1_gives_the_same_configuration() {
    let secs = Duration::from_secs;
    let expected = Config::builder("shop")
        .bind(([0, 0, 0, 0], 4400).into())
        .advertise_host("node-a.lan")
        .advertise_port(4401)
        .cluster("production")
        .incarnation(7)
        .naming(Naming::Shared("cluster.lan".into()))
        .allow(["node-a.lan", "cluster.lan"])
        .runtime(Runtime::Dedicated { threads: 2 })
        .congestion(Congestion::Cubic)
        .tell_lanes(4)
        .stream_window(1 << 20)
        .total_memory(1 << 30)
        .lane_budget(8 << 20)
        .peer_budget(64 << 20)
        .node_budget(512 << 20)
        .gossip_budget(128 << 10)
        .large_budget(32 << 20)
        .max_calls(128)
        .max_streams(8)
        .max_peers(100)
        .retention(secs(90))
        .dial_timeout(secs(15))
        .idle_timeout(secs(30))
        .keep_alive(secs(10))
        .idle_release(None)
        .backoff_min(Duration::from_millis(250))
        .backoff_max(secs(20))
        .max_udp_payload(1400)
        .socket_buffer(1 << 20)
        .lane_stuck_after(secs(60))
        .expiry_warning(Duration::from_hours(72))
        .on_expiry(OnExpiry::End);

    let settings: Settings = toml::from_str(include_str!("stored/settings-v1.toml")).unwrap();
    let config = settings.builder("other").build().unwrap();
    assert_eq!(format!("{config:#?}"), format!("{:#?}", expected.build().unwrap()));
    assert_eq!(settings.seeds.unwrap(), ["node-a.lan:4400", "node-b.lan:4400"]);
    settings.identity.unwrap().load().unwrap();
}
