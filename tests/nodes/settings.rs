//! Settings from a file, and values as people type them.

use std::time::Duration;

use cluster_quic::certs::Naming;
use cluster_quic::errors::AddressError;
use cluster_quic::{Address, Config, InProcessNetwork, Runtime, Settings};
use serde_json::json;

use crate::node::Node;

fn read(value: serde_json::Value) -> Result<Settings, String> {
    serde_json::from_value(value).map_err(|error| error.to_string())
}

#[test]
fn a_file_and_the_environment_give_the_builder_s_configuration() {
    let built = Config::builder("shop")
        .bind(([0, 0, 0, 0], 4500).into())
        .advertise_host("a.test")
        .retention(Duration::from_secs(90))
        .lane_budget(4 << 20)
        .tell_lanes(4)
        .runtime(Runtime::Isolated)
        .idle_release(None)
        .naming(Naming::Shared("x.test".into()))
        .allow(["a.test", "b.test"]);
    let expected = format!("{:?}", built.build().unwrap());
    // The environment has only text.
    for (lanes, budget, allow) in [
        (json!(4), json!(4 << 20), json!(["a.test", "b.test"])),
        (json!(" 4\r"), json!("4MiB"), json!("a.test, b.test")),
    ] {
        let settings = read(json!({
            "system": "shop", "bind": ":4500", "advertise_host": "a.test\n", "retention": "1m30s", "lane_budget": budget,
            "tell_lanes": lanes, "idle_release": "never", "naming": "shared:x.test", "allow": allow, "runtime": "isolated",
            "identity": { "cert": "a.pem", "key": "a-key.pem", "ca": "ca.pem" },
        }));
        let settings = settings.unwrap();
        assert_eq!(format!("{:?}", settings.builder("other").build().unwrap()), expected);
        assert!(settings.identity.unwrap().load().unwrap_err().to_string().contains("a.pem"));
    }
}

#[test]
fn a_bad_setting_is_named() {
    for (value, words) in [
        (json!({ "retension": "1s" }), "unknown field `retension`"),
        (json!({ "identity": { "crt": "a.pem" } }), "unknown field `crt`"),
        (json!({ "runtime": "isolated", "threads": 2 }), "set only one"),
        (json!({ "runtime": "dedicated" }), "current or isolated"),
        (json!({ "retention": "soon" }), "`retention`"),
        (json!({ "retention": "30M" }), "`M` stands for months"),
        (json!({ "idle_release": "30M" }), "`M` stands for months"),
        (json!({ "idle_release": "off" }), "or never"),
        (json!({ "\u{a0}retention": "1s" }), "no-break space"),
        (json!({ "naming": "\u{201c}host\u{201d}" }), "quotation mark"),
        (json!({ "lane_budget": "lots" }), "`lane_budget`"),
        (json!({ "tell_lanes": 300 }), "`tell_lanes`: 300 is too large"),
        (json!({ "max_calls": -1 }), "`max_calls`"),
        (json!({ "naming": "spife" }), "host or spiffe"),
        (json!({ "bind": "0.0.0.0:70000" }), "port"),
        (json!({ "bind": "localhost" }), "port"),
    ] {
        let error = read(value).unwrap_err();
        assert!(error.contains(words), "{words}: {error}");
    }
}

#[test]
fn a_point_that_may_separate_thousands_is_refused() {
    for line in [
        "max_peers = 1.000",
        "max_peers = \"1.000\"",
        "max_calls = 10.000",
        "advertise_port = 44.000",
        "lane_budget = 512.000",
        "socket_buffer = 212.992",
        "socket_buffer = \"212.992\"",
    ] {
        let (key, _) = line.split_once(' ').unwrap();
        let error = toml::from_str::<Settings>(line).unwrap_err().to_string();
        assert!(error.contains(&format!("`{key}`")) && error.contains("thousands"), "{error}");
    }
    // Helm writes large integers like this.
    let text =
        "total_memory = 2.68435456e+08\nmax_peers = 1e3\nlane_budget = \"1.5MiB\"\nretention = 1.5";
    let settings: Settings = toml::from_str(text).unwrap();
    assert_eq!(settings.total_memory, Some(256 << 20));
    assert_eq!(settings.max_peers, Some(1000));
    assert_eq!(settings.lane_budget, Some(3 << 19));
    assert_eq!(settings.retention, Some(Duration::from_millis(1500)));
}

#[test]
fn an_address_may_have_spaces_around_it_and_a_bad_port_is_named() {
    let parse = str::parse::<Address>;
    assert_eq!(
        parse(" akka.quic://s@a.test:1\r\n").unwrap(),
        parse("akka.quic://s@a.test:1").unwrap()
    );
    assert!(matches!(parse("akka.quic://s@a.test"), Err(AddressError::NoPort)));
    assert!(matches!(parse("akka.quic://s@a.test:65536"), Err(AddressError::Port { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_line_break_after_the_cluster_s_name_does_not_count() {
    let net = InProcessNetwork::new();
    let [a, b] = [("a", "demo\n"), ("b", "demo")]
        .map(|(host, cluster)| Node::in_process(Config::builder("s").cluster(cluster), &net, host));
    a.connect(&b).await;
    assert!(a.to(&b).is_connected());
}

#[test]
fn a_value_that_may_be_misread_is_a_warning() {
    for (value, words) in [
        (json!({ "allow": null }), "every peer with a trusted certificate is admitted"),
        (json!({ "cluster": 1.10 }), "`cluster` is read as the number 1.1"),
        (json!({ "system": 2.0 }), "put it in quotes"),
        (json!({ "expiry_warning": "30M" }), "stands for months"),
        (json!({ "idle_release": "5 M" }), "stands for months"),
    ] {
        let config = read(value).unwrap().builder("s").build().unwrap();
        assert!(matches!(config.warnings(), [one] if one.contains(words)), "{words}");
    }
    let completed = read(json!({ "allow": null, "cluster": 7 })).unwrap().builder("s");
    assert_eq!(completed.allow(["a.test"]).build().unwrap().warnings(), [""; 0]);
}

#[test]
fn values_are_read_as_meant() {
    for never in [json!(null), json!("none"), json!("Never")] {
        assert_eq!(read(json!({ "idle_release": never })).unwrap().idle_release, Some(None));
    }
    let settings = json!({ "retention": "90\u{a0}s", "lane_budget": "4\u{202f}MiB", "bind": null });
    let Settings { retention, lane_budget, bind, idle_release, .. } = read(settings).unwrap();
    assert_eq!((retention, lane_budget), (Some(Duration::from_secs(90)), Some(4 << 20)));
    assert_eq!((bind, idle_release), (None, None));
}
