//! Metrics as Prometheus gets them: rendered, parsed, and held against the statistics.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use cluster_quic::errors::FlushError;
use cluster_quic::metrics::{Options, Reporter};
use cluster_quic::observability::LostReason;
use cluster_quic::{ClusterTransport, Config, ConfigBuilder, Event, InProcessNetwork, RemoteTell};
use kit::{LIMIT, new_identity, until};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use metrics_util::MetricKindMask;

use crate::departed_clients::client_config;
use crate::node::Node;

/// Samples by name and labels (sorted), as the text has them.
type Samples = BTreeMap<(String, Vec<(String, String)>), f64>;

/// The text exposition format, as far as it is used here.
struct Text {
    samples: Samples,
    types: BTreeMap<String, String>,
    helped: HashSet<String>,
}

impl Text {
    fn parse(text: &str) -> Self {
        let mut this =
            Self { samples: Samples::new(), types: BTreeMap::new(), helped: HashSet::new() };
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').unwrap();
                assert!(this.types.insert(name.into(), kind.into()).is_none(), "{name} twice");
            } else if let Some(rest) = line.strip_prefix("# HELP ") {
                this.helped.insert(rest.split_once(' ').unwrap().0.into());
            } else {
                let (series, value) = line.rsplit_once(' ').unwrap();
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                let labels = labels.strip_suffix('}').unwrap();
                let label = |label: &str| {
                    let (name, value) = label.split_once('=').unwrap();
                    (name.to_owned(), value.trim_matches('"').to_owned())
                };
                let labels = labels.split(',').filter(|label| !label.is_empty());
                let mut labels: Vec<_> = labels.map(label).collect();
                labels.sort();
                let new = this.samples.insert((name.into(), labels), value.parse().unwrap());
                assert!(new.is_none(), "{line} twice");
            }
        }
        this
    }

    #[track_caller]
    fn value(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let labels = labels.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let key = (format!("cluster_quic_{name}"), labels.collect());
        *self.samples.get(&key).unwrap_or_else(|| panic!("no {key:?}"))
    }

    fn has_label(&self, name: &str, value: &str) -> bool {
        let is = |(n, v): &(String, String)| n == name && v == value;
        self.samples.keys().any(|(_, labels)| labels.iter().any(is))
    }
}

/// A node's reporter with a recorder of its own.
struct Scrape {
    recorder: PrometheusRecorder,
    reporter: Reporter,
}

impl Scrape {
    fn new(node: &ClusterTransport, options: Options) -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        Self { recorder, reporter: Reporter::new(node, options) }
    }

    fn text(&mut self) -> Text {
        metrics::with_local_recorder(&self.recorder, || self.reporter.report());
        Text::parse(&self.recorder.handle().render())
    }
}

/// A tell to one of 16 targets.
fn tell(n: u64) -> RemoteTell {
    RemoteTell::new(format!("/user/target-{}", n % 16), "number", n.to_le_bytes())
}

async fn limit(test: impl Future<Output = ()>) {
    tokio::time::timeout(LIMIT, test).await.expect("in time");
}

/// Three nodes over QUIC; the first has sent to both others, and neither has anything under way.
async fn talked() -> [Node; 3] {
    let identity = new_identity();
    let mut nodes = [(); 3].map(|()| Node::bind(Config::builder("metrics"), &identity));
    for (from, to, count) in [(0, 1, 100), (0, 2, 50), (1, 0, 1)] {
        let peer = nodes[from].to(&nodes[to]);
        for n in 0..count {
            peer.tell(tell(n)).unwrap();
        }
        peer.send_gossip(&1_u64).unwrap();
        peer.flush().await.unwrap();
    }
    for node in &mut nodes {
        node.gossip.recv().await.unwrap();
    }
    nodes
}

#[tokio::test]
async fn by_peer_and_lane_everything_is_what_the_statistics_say() {
    limit(async {
        let nodes = talked().await;
        for node in &nodes {
            let mut scrape = Scrape::new(node, Options::new());
            let text = scrape.text();
            let peers = node.peers();
            let connected = peers.len() as f64;
            assert_eq!(text.value("peers", &[("state", "connected")]), connected);
            assert_eq!(text.value("held_bytes", &[]), node.held_bytes() as f64);
            // Issued just now, for 30 days.
            let days = 30.0 * 86_400.0;
            let issued_just_now =
                |left: f64| assert!(left <= days && left > days - 600.0, "{left}");
            issued_just_now(text.value("identity_expires_seconds", &[]));
            for stats in &peers {
                let address = stats.address.to_string();
                let peer = ("peer", address.as_str());
                let is = |name, value: u64| {
                    assert_eq!(text.value(name, &[peer]), value as f64, "{name}");
                };
                is("associations_total", stats.associations);
                is("gossip_accepted_total", stats.gossip.accepted);
                is("gossip_sent_total", stats.gossip.sent);
                is("gossip_dropped_total", stats.gossip.dropped);
                is("gossip_received_total", stats.gossip_received);
                is("gossip_refused_total", 0);
                is("gossip_queued", 0);
                is("peer_connected", 1);
                is("peer_quarantined", 0);
                is("peer_unreachable_seconds", 0);
                is("packets_lost_total", stats.lost_packets);
                issued_just_now(text.value("peer_certificate_expires_seconds", &[peer]));
                // Acknowledgements may still go out.
                assert!(text.value("packets_sent_total", &[peer]) > 5.0);
                assert!(text.value("rtt_seconds", &[peer]) > 0.0);
                assert!(text.value("congestion_window_bytes", &[peer]) > 1_000.0);
                assert!(text.value("mtu_bytes", &[peer]) >= 1_200.0);
                for (lane, stats) in &stats.lanes {
                    let name = lane.to_string();
                    let used = stats.accepted_frames > 0;
                    let labels = [("lane", name.as_str()), peer];
                    let accepted = (
                        "cluster_quic_tells_accepted_total".to_owned(),
                        labels.map(|(n, v)| (n.to_owned(), v.to_owned())).to_vec(),
                    );
                    assert_eq!(text.samples.contains_key(&accepted), used);
                    if !used {
                        continue;
                    }
                    let is = |name, value: u64| {
                        assert_eq!(text.value(name, &labels), value as f64, "{name}");
                    };
                    is("tells_accepted_total", stats.accepted_frames);
                    is("tells_accepted_bytes_total", stats.accepted_bytes);
                    is("tells_acknowledged_total", stats.acknowledged_frames);
                    is("tells_acknowledged_bytes_total", stats.acknowledged_bytes);
                    is("tells_refused_total", stats.refused_full);
                    is("tells_resent_total", stats.resent_frames);
                    is("tells_queued", stats.queued_frames);
                    is("tells_queued_bytes", stats.queued_bytes);
                    is("tells_in_flight", stats.in_flight_frames);
                    is("tells_in_flight_bytes", stats.in_flight_bytes);
                    is("lane_stuck_total", 0);
                    is("lane_stuck_seconds", 0);
                    let expired = [peer, ("reason", "expired")];
                    assert_eq!(text.value("tells_lost_total", &expired), 0.0);
                }
                for (lane, stats) in &stats.received {
                    let name = lane.to_string();
                    let labels = [("lane", name.as_str()), peer];
                    let is = |name, value: u64| {
                        assert_eq!(text.value(name, &labels), value as f64, "{name}");
                    };
                    is("tells_delivered_total", stats.delivered_frames);
                    is("tells_duplicated_total", stats.duplicates);
                    is("frames_refused_total", stats.refused_frames);
                    is("handler_failures_total", stats.handler_failures);
                    is("tells_waiting", stats.waiting_frames);
                    is("tells_waiting_bytes", stats.waiting_bytes);
                }
            }
            // Each has a type and a description, and is a counter if its name says so.
            for (name, _) in text.samples.keys() {
                let counter = if name.ends_with("_total") { "counter" } else { "gauge" };
                assert_eq!(text.types[name], counter, "{name}");
                assert!(text.helped.contains(name), "{name}");
            }
        }
        let sum = nodes[0].peers().iter().map(|peer| peer.tells().acknowledged_frames).sum::<u64>();
        assert_eq!(sum, 150);
    })
    .await;
}

#[tokio::test]
async fn peers_and_lanes_together_are_sums() {
    limit(async {
        let nodes = talked().await;
        let options = Options::new().all_peers_together().label("node", "a");
        let text = Scrape::new(&nodes[0], options).text();
        assert!(!text.samples.keys().any(|(_, labels)| labels.iter().any(|(n, _)| n == "peer")));
        let peers = nodes[0].peers();
        let mut lanes = BTreeMap::new();
        for (lane, stats) in peers.iter().flat_map(|peer| &peer.lanes) {
            *lanes.entry(lane.to_string()).or_insert(0) += stats.acknowledged_frames;
        }
        assert_eq!(lanes.values().sum::<u64>(), 150);
        for (lane, count) in lanes.iter().filter(|(_, count)| **count > 0) {
            let labels = [("lane", lane.as_str()), ("node", "a")];
            assert_eq!(text.value("tells_acknowledged_total", &labels), *count as f64);
        }
        assert_eq!(text.value("associations_total", &[("node", "a")]), 2.0);

        let options = Options::new().all_peers_together().all_lanes_together();
        let text = Scrape::new(&nodes[0], options).text();
        assert_eq!(text.value("tells_acknowledged_total", &[]), 150.0);
        assert_eq!(text.value("tells_delivered_total", &[]), 1.0);
        assert_eq!(text.value("tells_lost_total", &[("reason", "expired")]), 0.0);
        let options = Options::new().all_lanes_together();
        let text = Scrape::new(&nodes[0], options).text();
        let other = nodes[2].address().to_string();
        assert_eq!(text.value("tells_acknowledged_total", &[("peer", &other)]), 50.0);
    })
    .await;
}

fn in_process(
    network: &InProcessNetwork,
    host: &str,
    adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
) -> Node {
    Node::in_process(adapt(Config::builder("metrics")), network, host)
}

#[tokio::test(start_paused = true)]
async fn failures_have_reasons_and_a_peer_that_goes_leaves_no_gauge() {
    let network = InProcessNetwork::new();
    let ms = Duration::from_millis;
    // One failed dial each second, and forgotten soon.
    let times = |c: ConfigBuilder| {
        c.retention(ms(5_000)).dial_timeout(ms(500)).backoff_min(ms(500)).backoff_max(ms(500))
    };
    let mut a = in_process(&network, "a", times);
    let b = in_process(&network, "b", times);
    let mut scrape = Scrape::new(&a, Options::new());
    let address = b.address().to_string();
    let peer = ("peer", address.as_str());
    a.tell(b.address(), tell(0)).unwrap();
    a.flush(b.address()).await.unwrap();
    let lane = a.peer_stats(b.address()).unwrap();
    let lane = lane.lanes.iter().find(|(_, stats)| stats.accepted_frames > 0).unwrap().0;
    let lane = lane.to_string();
    network.cut(a.address(), b.address());
    a.down().await;
    a.tell(b.address(), tell(0)).unwrap();
    let text = scrape.text();
    assert_eq!(text.value("associations_ended_total", &[peer, ("reason", "timed_out")]), 1.0);
    assert_eq!(text.value("tells_queued", &[("lane", &lane), peer]), 1.0);
    assert_eq!(text.value("peers", &[("state", "connecting")]), 1.0);
    a.event(|event| matches!(event, Event::TellsLost { .. }).then_some(())).await;
    let text = scrape.text();
    let stats = a.peer_stats(b.address()).unwrap();
    let dials = stats.failed_dials["no_answer"];
    assert!(dials >= 4);
    let labels = [peer, ("reason", "no_answer")];
    assert_eq!(text.value("dials_failed_total", &labels), dials as f64);
    assert!(text.value("peer_unreachable_seconds", &[peer]) >= 4.0);
    let lost = [peer, ("reason", "expired")];
    assert_eq!(text.value("tells_lost_total", &lost), 1.0);
    assert_eq!(stats.tells().lost(LostReason::Expired).frames, 1);

    until("the peer is forgotten", || a.peer_stats(b.address()).is_none()).await;
    let text = scrape.text();
    let gauges = text.samples.iter().filter(|((name, labels), _)| {
        text.types[name] == "gauge" && labels.iter().any(|(_, value)| *value == address)
    });
    let gauges: Vec<_> = gauges.map(|(_, value)| *value).collect();
    assert_eq!(gauges, [0.0; 11], "six of the peer, five of its lane");
    assert_eq!(text.value("tells_lost_total", &lost), 1.0, "counters stay");
    assert_eq!(text.value("peers", &[("state", "idle")]), 0.0);

    // It comes back, with statistics that begin anew, and its counters go on.
    network.heal(a.address(), b.address());
    for _ in 0..3 {
        a.tell(b.address(), tell(0)).unwrap();
    }
    assert_eq!(a.flush(b.address()).await, Err(FlushError::Lost { frames: 1 }), "the expired one");
    assert_eq!(a.peer_stats(b.address()).unwrap().tells().accepted_frames, 3);
    let text = scrape.text();
    assert_eq!(text.value("tells_accepted_total", &[("lane", &lane), peer]), 5.0);
    assert_eq!(text.value("tells_lost_total", &lost), 1.0);
    assert_eq!(text.value("associations_total", &[peer]), 2.0);
}

/// `cluster-quic ping` does this, with another address each time. It would use up the labels.
#[tokio::test(start_paused = true)]
async fn who_only_came_and_went_takes_no_label() {
    let network = InProcessNetwork::new();
    let mut a = in_process(&network, "a", |config| config);
    let mut scrape = Scrape::new(&a, Options::new());
    for (host, said) in [("silent", false), ("talker", true)] {
        let b = in_process(&network, host, |config| config);
        let to_a = b.peer(a.address()).unwrap();
        to_a.connect().await.unwrap();
        if said {
            to_a.tell(tell(0)).unwrap();
        }
        b.shutdown(Duration::from_secs(5)).await;
        a.down().await;
        assert_eq!(scrape.text().has_label("peer", &b.address().to_string()), said, "{host}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_of_the_cli_takes_no_label() {
    let network = InProcessNetwork::new();
    let a = in_process(&network, "a", |config| config);
    let mut scrape = Scrape::new(&a, Options::new());
    for (system, port, is_cli) in [("cli-0a", 1, true), ("cli-0b", 2, false), ("app", 1, false)] {
        let config = Config::builder(system).cluster("metrics").advertise_port(port);
        let b = Node::in_process(config, &network, system);
        b.to(&a).tell(tell(0)).unwrap();
        b.to(&a).flush().await.unwrap();
        assert_eq!(scrape.text().has_label("peer", &b.address().to_string()), !is_cli, "{system}");
    }
}

#[tokio::test]
async fn peers_beyond_the_limit_share_a_label() {
    limit(async {
        let nodes = talked().await;
        let mut scrape = Scrape::new(&nodes[0], Options::new().max_peers(1).all_lanes_together());
        let text = scrape.text();
        let named = nodes[1..].iter().filter(|n| text.has_label("peer", &n.address().to_string()));
        let named: Vec<_> = named.collect();
        assert_eq!(named.len(), 1);
        let own = named[0].address().to_string();
        let sum = ["other", &own].map(|peer| text.value("tells_accepted_total", &[("peer", peer)]));
        assert_eq!(sum.iter().sum::<f64>(), 150.0);
    })
    .await;
}

/// With an exporter that drops what is not updated, nothing of such a peer is left.
#[tokio::test]
async fn an_exporter_with_an_idle_timeout_forgets_peers_that_are_gone() {
    limit(async {
        let network = InProcessNetwork::new();
        let ms = Duration::from_millis;
        let a = in_process(&network, "a", |c| c.retention(ms(100)).dial_timeout(ms(50)));
        let [b, c] = ["b", "c"].map(|host| in_process(&network, host, |c| c));
        for to in [&b, &c] {
            a.tell(to.address(), tell(0)).unwrap();
            a.flush(to.address()).await.unwrap();
        }
        let idle = PrometheusBuilder::new().idle_timeout(MetricKindMask::ALL, Some(ms(200)));
        let mut scrape =
            Scrape { recorder: idle.build_recorder(), reporter: Reporter::new(&a, Options::new()) };
        let [to_b, to_c] = [&b, &c].map(|node| node.address().to_string());
        let text = scrape.text();
        assert!(text.has_label("peer", &to_b) && text.has_label("peer", &to_c));
        network.kill(b.address());
        until("the peer is forgotten", || a.peer_stats(b.address()).is_none()).await;
        assert!(scrape.text().has_label("peer", &to_b), "once more");
        loop {
            let text = scrape.text();
            assert!(text.has_label("peer", &to_c), "who is there stays");
            if !text.has_label("peer", &to_b) {
                break;
            }
            tokio::time::sleep(ms(20)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn refused_connections_are_counted_by_reason() {
    limit(async {
        let network = InProcessNetwork::new();
        let mut a = in_process(&network, "a", |c| c);
        let b = in_process(&network, "b", |c| c.cluster("another"));
        // There from the start, or an increase would not be seen that comes before the first scrape.
        let text = Scrape::new(&a, Options::new()).text();
        for reason in ["certificate", "cluster", "stale", "protocol", "no_answer"] {
            assert_eq!(text.value("connections_refused_total", &[("reason", reason)]), 0.0);
        }
        b.tell(a.address(), tell(0)).unwrap();
        a.event(|event| matches!(event, Event::IncomingRefused { .. }).then_some(())).await;
        let of_b = Scrape::new(&b, Options::new()).text();
        let to_a = a.address().to_string();
        for reason in ["certificate", "version", "claim", "outdated"] {
            let labels = [("peer", &*to_a), ("reason", reason)];
            assert_eq!(of_b.value("dials_failed_total", &labels), 0.0);
        }
        let text = Scrape::new(&a, Options::new()).text();
        let refused = text.value("connections_refused_total", &[("reason", "cluster")]);
        assert_eq!(refused, a.refused_connections() as f64);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reporter_ends_with_its_node() {
    let network = InProcessNetwork::new();
    let a = in_process(&network, "a", |c| c);
    let b = in_process(&network, "b", |c| c);
    a.tell(b.address(), tell(0)).unwrap();
    a.flush(b.address()).await.unwrap();
    let mut scrape = Scrape::new(&a, Options::new());
    assert_eq!(scrape.text().value("peers", &[("state", "connected")]), 1.0);
    let publishing =
        tokio::spawn(Reporter::new(&a, Options::new()).publish_every(Duration::from_secs(5)));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!publishing.is_finished());
    drop(a);
    publishing.await.unwrap();
    let text = scrape.text();
    assert_eq!(text.value("peers", &[("state", "connected")]), 0.0);
    let peer = ("peer", &*b.address().to_string());
    assert_eq!(text.value("peer_connected", &[peer]), 0.0);
    let gone = metrics::with_local_recorder(&scrape.recorder, || scrape.reporter.report());
    assert!(!gone);
}

#[tokio::test]
async fn a_certificate_that_has_expired_is_so_for_ever_longer() {
    let identity = new_identity();
    let day = Duration::from_secs(86_400);
    let end = identity.not_after();
    let config = Config::builder("metrics").wall_clock(move || end + 2 * day);
    let node = Node::bind(config, &identity);
    let text = Scrape::new(&node, Options::new()).text();
    assert_eq!(text.value("identity_expires_seconds", &[]), -2.0 * 86_400.0);
}

#[tokio::test(start_paused = true)]
async fn a_lost_tell_to_the_node_itself_is_counted_and_adds_no_peer() {
    let config = Config::builder("metrics").build().unwrap();
    let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "a").unwrap();
    let topic = cluster_quic::Topic::<()>::new("fails");
    topic.serve(&node, |_, ()| async { Err("always") }).unwrap();
    topic.tell(&node, node.address(), &()).unwrap();
    node.flush(node.address()).await.unwrap_err();
    let text = Scrape::new(&node, Options::new().all_peers_together()).text();
    assert_eq!(text.value("tells_lost_total", &[("reason", "handler_failed")]), 1.0);
    assert_eq!(text.value("peers", &[("state", "connected")]), 0.0);
    assert!(!text.types.contains_key("cluster_quic_peer_connected"));
}

#[tokio::test(start_paused = true)]
async fn methods_are_counted_on_both_sides_by_declared_names() {
    use cluster_quic::{Method, Upload};
    const WAIT: Method<u64, ()> = Method::new("wait");
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    let network = InProcessNetwork::new();
    let node =
        |host| ClusterTransport::in_process(Config::builder("m").build().unwrap(), &network, host);
    let [a, b] = ["a", "b"].map(|host| node(host).unwrap());
    let wait = WAIT.serve(&b, |_, seconds| async move {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        if seconds > 0 { Ok(()) } else { Err("no time".into()) }
    });
    wait.and(UPLOAD.serve(&b, |_, (), _| async { Ok(()) })).unwrap();
    for seconds in [0, 1, 2, 99] {
        let _ = WAIT.call(&a, b.address(), &seconds).await;
    }
    UPLOAD.open(&a, b.address(), &()).await.unwrap().finish().await.unwrap();
    Method::<(), ()>::new("unknown").call(&a, b.address(), &()).await.unwrap_err();
    a.peer(b.address()).unwrap().call::<()>("raw", &()).await.unwrap_err();
    for (node, side) in [(&a, "client"), (&b, "server")] {
        let text = Scrape::new(node, Options::new()).text();
        let value = |name, method| text.value(name, &[("method", method), ("side", side)]);
        let errors = |method, reason| {
            text.value(
                "method_errors_total",
                &[("method", method), ("reason", reason), ("side", side)],
            )
        };
        assert_eq!(
            [value("method_calls_total", "wait"), value("method_calls_total", "upload")],
            [4.0, 1.0]
        );
        assert_eq!(value("method_duration_seconds_count", "wait"), 4.0);
        assert!((value("method_duration_seconds_sum", "wait") - 13.0).abs() < 0.1);
        assert_eq!(errors("wait", "application"), 1.0);
        assert_eq!(errors("other", "no_handler"), if side == "client" { 1.0 } else { 2.0 });
        assert_eq!(text.has_label("method", "unknown"), side == "client");
        assert!(!text.has_label("method", "raw"));
        assert!(side == "server" || errors("wait", "deadline_passed") == 1.0);
    }
}

#[tokio::test(start_paused = true)]
async fn shed_calls_are_counted_on_both_sides() {
    const WAIT: cluster_quic::Method<(), ()> = cluster_quic::Method::new("wait");
    let (network, config) = (InProcessNetwork::new(), Config::builder("m").build().unwrap());
    let [a, b] = ["a", "b"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    let wait = WAIT.max_concurrency(1).serve(&b, |_, ()| async {
        tokio::time::sleep(Duration::from_secs(4)).await;
        Ok(())
    });
    wait.unwrap();
    futures_util::future::join_all((0..5).map(|_| WAIT.call(&a, b.address(), &()))).await;
    for (node, side) in [(&a, "client"), (&b, "server")] {
        let labels = [("method", "wait"), ("reason", "too_many"), ("side", side)];
        assert_eq!(
            Scrape::new(node, Options::new()).text().value("method_errors_total", &labels),
            3.0
        );
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_request_is_counted_by_its_handler() {
    use cluster_quic::{Feed, GossipTopic, RemoteTell, Topic};
    const NOTE: Topic<bool> = Topic::new("note");
    const LOAD: GossipTopic<()> = GossipTopic::new("load");
    const WATCH: Feed<(), ()> = Feed::new("watch");
    for intercepts in [false, true] {
        let network = InProcessNetwork::new();
        let node = |host| {
            ClusterTransport::in_process(Config::builder("m").build().unwrap(), &network, host)
        };
        let [a, b] = ["a", "b"].map(|host| node(host).unwrap());
        NOTE.serve(&b, |_, fails| async move { if fails { Err("no") } else { Ok(()) } }).unwrap();
        WATCH.serve(&b, |_, ()| async { Ok(futures_util::stream::empty()) }).unwrap();
        LOAD.serve(&b, |_, ()| {}).and(b.on_tell_at("raw", |_| async {})).unwrap();
        b.on_stream("bytes", |_| async { Err("no") }).unwrap();
        if intercepts {
            b.intercept_incoming(|request| request.proceed()).unwrap();
        }
        let peer = a.peer(b.address()).unwrap();
        for n in 0..3 {
            NOTE.tell(&a, &peer, &(n == 1)).and(LOAD.send(&a, &peer, &())).unwrap();
            peer.tell(RemoteTell::new(format!("raw/{n}"), "", [])).unwrap();
            peer.open_stream(&format!("bytes/{n}")).await.unwrap().closed().await;
            assert_eq!(WATCH.subscribe(&a, &peer, &()).await.unwrap().recv().await, None);
        }
        peer.flush().await.unwrap_err();
        let text = Scrape::new(&b, Options::new()).text();
        for (method, side, failed) in [
            ("note", "receiver", Some(1.0)),
            ("load", "receiver", None),
            ("raw", "receiver", None),
            ("bytes", "server", Some(3.0)),
            ("watch", "server", None),
        ] {
            let labels = [("method", method), ("reason", "failed"), ("side", side)];
            assert_eq!(text.value("method_calls_total", &[labels[0], labels[2]]), 3.0, "{method}");
            assert!(
                failed.is_none_or(|failed| text.value("method_errors_total", &labels) == failed)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn forgotten_clients_count_once_however_many_reports_have_seen_them() {
    let network = InProcessNetwork::new();
    let server = Node::in_process(Config::builder("test"), &network, "server");
    let mut scrape = Scrape::new(&server, Options::new());
    // An exporter keeps the labels of departed peers.
    let mut delivered = || {
        let samples = scrape.text().samples.into_iter();
        let name = "cluster_quic_tells_delivered_total";
        samples.filter(|((other, _), _)| other == name).map(|(_, value)| value).sum::<f64>()
    };
    let mut sent = 0.0;
    for reports in [0, 1, 5, 0] {
        let client = Node::in_process(client_config(), &network, &format!("client-{sent}"));
        for report in 0..=reports {
            client.tell(server.address(), tell(0)).unwrap();
            client.flush(server.address()).await.unwrap();
            sent += 1.0;
            if report < reports {
                assert_eq!(delivered(), sent);
            }
        }
        client.shutdown(LIMIT).await;
        until("it is forgotten", || server.peers().is_empty()).await;
        assert_eq!(delivered(), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_shows_its_cluster_and_its_entities() {
    use cluster_quic::atomr::{Cluster, Entity, EntityKind, Instance};
    use cluster_quic::simulation::{Link, Simulation};
    use tokio::time::sleep;

    struct Idle;
    impl Entity for Idle {
        type Msg = ();
        async fn handle(&mut self, _: &Instance<Self>, (): ()) {}
    }

    let simulation = Simulation::new(1, Link::new());
    let join = async |host| {
        let node = simulation.start(Config::builder("sys").build().unwrap(), host).unwrap();
        let system =
            atomr_core::actor::ActorSystem::create("sys", Default::default()).await.unwrap();
        let cluster = Cluster::builder(&system, &node).join(["a:1"]).unwrap();
        let entities = cluster.entities("idle", async |_| Ok(Idle)).unwrap();
        cluster.joined().await.unwrap();
        (node, cluster, entities)
    };
    let (node, cluster, entities) = join("a").await;
    (0..100).for_each(|key| entities.get(key.to_string()).unwrap().tell(()));
    cluster.singleton(EntityKind::new("x").role("none"), async |_| Ok(Idle)).unwrap().tell(());
    sleep(Duration::from_secs(2)).await;
    let (other, _cluster, _) = join("b").await;
    sleep(Duration::from_secs(2)).await;
    simulation.crash(other.address());
    sleep(Duration::from_secs(8)).await;

    let text = Scrape::new(&node, Options::new()).text();
    let value = |name| text.value(name, &[]);
    assert_eq!(text.value("members", &[("status", "up")]), 2.0);
    assert_eq!((value("members_unreachable"), value("entity_messages_buffered")), (1.0, 1.0));
    assert_eq!(value("entities") + value("entity_moves_total"), 100.0);
    assert!((30.0..70.0).contains(&value("entities")) && value("view_number") >= 2.0);
    assert!((18.0..=20.0).contains(&value("lease_remaining_seconds")));
    assert_eq!(text.value("entities_live", &[("kind", "idle")]), value("entities"));
}

#[tokio::test(start_paused = true)]
async fn entities_are_counted_by_kind() {
    use cluster_quic::atomr::{Cluster, Entity, Instance, ReplyTo};
    use tokio::time::sleep;

    /// Works for so many seconds, and panics for 0.
    struct Worker;
    impl Entity for Worker {
        type Msg = (u64, Option<ReplyTo<()>>);
        async fn handle(&mut self, _: &Instance<Self>, (seconds, _): Self::Msg) {
            assert!(seconds > 0, "as the test has asked");
            sleep(Duration::from_secs(seconds)).await;
        }
    }
    let config = Config::builder("sys").build().unwrap();
    let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "a").unwrap();
    let system = atomr_core::actor::ActorSystem::create("sys", Default::default()).await.unwrap();
    let cluster = Cluster::builder(&system, &node).join(["a:1"]).unwrap();
    let worker = cluster.entities("worker", async |_| Ok(Worker)).unwrap().get("k").unwrap();
    let broken = cluster.entities::<Worker, _>("broken", async |_| Err("no store".into())).unwrap();
    broken.get("k").unwrap().tell((1, None));
    worker.tell((2, None));
    let _expires = worker.ask(|reply| (1, Some(reply)), Duration::from_secs(1));
    [0, 100, 1, 1].into_iter().for_each(|seconds| worker.tell((seconds, None)));
    sleep(Duration::from_secs(20)).await;

    let text = Scrape::new(&node, Options::new()).text();
    let names = [
        "entities_live",
        "entity_starts_total",
        "entity_failed_starts_total",
        "entity_panics_total",
        "entity_expired_asks_total",
        "entity_messages_waiting",
        "entity_handler_microseconds_total",
    ];
    let of = |kind| names.map(|name| text.value(name, &[("kind", kind)]));
    assert_eq!(of("worker"), [1.0, 2.0, 0.0, 1.0, 1.0, 2.0, 2e6]);
    assert_eq!(of("broken"), [0.0, 0.0, 6.0, 0.0, 0.0, 0.0, 0.0]);
}
