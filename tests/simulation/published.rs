//! What `cluster_quic::simulation` promises its users, through its published API alone.

use std::panic::catch_unwind;
use std::time::Duration;

use cluster_quic::errors::{AssociationError, BindError};
use cluster_quic::options::Tcp;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Address, ClusterTransport, Config, Event, GossipTopic, Method, Runtime};
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::time::{Instant, sleep};

const LENGTH: Method<String, usize> = Method::new("length");
const BEAT: GossipTopic<()> = GossipTopic::new("beat");

const MS: fn(u64) -> Duration = Duration::from_millis;

fn config() -> Config {
    Config::builder("sim").build().unwrap()
}

fn start(simulation: &Simulation, host: &str) -> ClusterTransport {
    let node = simulation.start(config(), host).unwrap();
    LENGTH.serve(&node, |_, text| async move { Ok(text.len()) }).unwrap();
    node
}

/// Two nodes that are connected, and quiet.
async fn pair(link: Link) -> (Simulation, ClusterTransport, ClusterTransport) {
    let simulation = Simulation::new(1, link);
    let (a, b) = (start(&simulation, "a"), start(&simulation, "b"));
    call(&a, &b, 0).await;
    sleep(MS(500)).await;
    (simulation, a, b)
}

/// How long a call with so many bytes takes.
async fn call(from: &ClusterTransport, to: &ClusterTransport, bytes: usize) -> Duration {
    let begin = Instant::now();
    assert_eq!(LENGTH.call(from, to.address(), &"x".repeat(bytes)).await.unwrap(), bytes);
    begin.elapsed()
}

fn beats(node: &ClusterTransport) -> UnboundedReceiver<()> {
    let (sender, beats) = mpsc::unbounded_channel();
    BEAT.serve(node, move |_, ()| _ = sender.send(())).unwrap();
    beats
}

#[tokio::test(start_paused = true)]
async fn delay_per_direction() {
    let (simulation, a, b) = pair(Link::new().delay(MS(20))).await;
    assert_eq!(call(&a, &b, 0).await, MS(40));
    simulation.set_link_one_way(a.address(), b.address(), Link::new().delay(MS(30)));
    assert_eq!(call(&a, &b, 0).await, MS(50));
    simulation.set_link(a.address(), b.address(), Link::new().delay(MS(35)));
    assert_eq!(call(&a, &b, 0).await, MS(70));
}

#[tokio::test(start_paused = true)]
async fn jitter_adds_delay() {
    let (_simulation, a, b) = pair(Link::new().delay(MS(20)).jitter(MS(10))).await;
    let mut times = Vec::new();
    for _ in 0..20 {
        times.push(call(&a, &b, 0).await);
    }
    times.sort();
    assert!(MS(40) <= times[0] && times[0] + MS(5) < times[19] && times[19] <= MS(62), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn rate_per_pair() {
    let (simulation, a, b) = pair(Link::new().rate(100_000)).await;
    let c = start(&simulation, "c");
    let times = tokio::join!(call(&a, &b, 200_000), call(&a, &c, 200_000));
    assert!(<[_; 2]>::from(times).iter().all(|t| (MS(2000)..MS(3000)).contains(t)), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn loss_and_overflow() {
    let lost = async |link| {
        let (_simulation, a, b) = pair(link).await;
        call(&a, &b, 200_000).await;
        a.peer_stats(b.address()).unwrap().link.unwrap().lost_packets
    };
    let link = Link::new().rate(1_000_000).delay(MS(10));
    assert_eq!(lost(link.clone()).await, 0);
    assert!(lost(link.clone().loss(0.1)).await > 5);
    assert!(lost(link.queue(3000)).await > 5);
}

#[tokio::test(start_paused = true)]
async fn one_way_partition() {
    let (simulation, a, b) = pair(Link::new()).await;
    let (at_a, at_b) = (beats(&a), beats(&b));
    simulation.partition_one_way(b.address(), a.address());
    simulation.set_link(a.address(), b.address(), Link::new());
    BEAT.send(&a, b.address(), &()).unwrap();
    BEAT.send(&b, a.address(), &()).unwrap();
    sleep(MS(200)).await;
    assert_eq!((at_a.len(), at_b.len()), (0, 1));
    simulation.heal(a.address(), b.address());
    sleep(MS(1000)).await;
    assert_eq!((at_a.len(), at_b.len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn partition_is_silent() {
    let (simulation, a, b) = pair(Link::new()).await;
    let (mut events, begin) = (a.events(), Instant::now());
    simulation.partition(a.address(), b.address());
    while !matches!(events.recv().await.unwrap(), Event::PeerDown { .. }) {}
    assert!(begin.elapsed() > MS(9000), "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn pause_delays_calls() {
    let (simulation, a, b) = pair(Link::new()).await;
    simulation.pause(b.address(), MS(2000));
    simulation.pause(b.address(), MS(1));
    let time = call(&a, &b, 0).await;
    assert!((MS(2000)..MS(2100)).contains(&time), "{time:?}");
    assert_eq!(a.peer_stats(b.address()).unwrap().associations, 1);
}

#[tokio::test(start_paused = true)]
async fn killed_node_is_isolated() {
    let (simulation, a, b) = pair(Link::new().delay(MS(20))).await;
    let (at_a, at_b) = (beats(&a), beats(&b));
    BEAT.send(&a, b.address(), &()).unwrap();
    sleep(MS(10)).await;
    simulation.kill(b.address());
    simulation.pause(b.address(), MS(1));
    BEAT.send(&b, a.address(), &()).unwrap();
    sleep(MS(5000)).await;
    assert_eq!((at_a.len(), at_b.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn restart_needs_a_free_address() {
    let (simulation, a, b) = pair(Link::new()).await;
    let taken = simulation.start(config(), "B").unwrap_err();
    assert!(matches!(&taken, BindError::AddressTaken(at) if at == b.address()), "{taken}");
    call(&a, &b, 0).await;

    b.shutdown(MS(1000)).await;
    let second = start(&simulation, "b");
    call(&a, &second, 0).await;
    simulation.kill(second.address());
    let third = start(&simulation, "b");
    assert!(b.incarnation() < second.incarnation() && second.incarnation() < third.incarnation());
    let mut events = a.events();
    while !matches!(events.recv().await.unwrap(), Event::PeerRestarted { .. }) {}
    call(&a, &third, 0).await;
}

#[tokio::test(start_paused = true)]
async fn production_settings_work() {
    let simulation = Simulation::new(1, Link::new());
    let config = Config::builder("sim")
        .bind("0.0.0.0:4400".parse().unwrap())
        .advertise_host("elsewhere.lan")
        .advertise_port(4400)
        .runtime(Runtime::Dedicated { threads: 2 });
    let a = simulation.start(config.build().unwrap(), "a.lan").unwrap();
    assert_eq!(*a.address(), Address::new("sim", "a.lan", 4400).unwrap());
    for host in ["10.0.0.1", "b", "b_1.lan"] {
        call(&a, &start(&simulation, host), 0).await;
    }
    call(&start(&simulation, "fd00::1"), &start(&simulation, "fd00::2"), 0).await;
}

#[tokio::test(start_paused = true)]
async fn only_started_names_resolve() {
    let simulation = Simulation::new(1, Link::new());
    let a = start(&simulation, "a");
    let (mut events, late) = (a.events(), Address::new("sim", "localhost", 1).unwrap());
    BEAT.send(&a, &late, &()).unwrap();
    let event = events.recv().await.unwrap();
    assert!(
        matches!(event, Event::DialFailed { error: AssociationError::Resolve { .. }, .. }),
        "{event:?}"
    );
    call(&a, &start(&simulation, "localhost"), 0).await;
}

#[tokio::test(start_paused = true)]
async fn bad_settings_are_errors() {
    let simulation = Simulation::new(1, Link::new());
    let tcp = Config::builder("sim").tcp(Tcp::Fallback).build().unwrap();
    let hosts = ["", "a b", "0.0.0.0", "198.18.0.2"].map(|host| (config(), host));
    for (config, host) in hosts.into_iter().chain([(tcp, "a")]) {
        let started = simulation.start(config, host);
        assert!(matches!(started, Err(BindError::Config(_))), "{host:?}: {started:?}");
    }
    call(&start(&simulation, "a"), &start(&simulation, "b"), 0).await;
}

#[test]
fn bad_links_panic() {
    type Make = fn() -> Link;
    let links: [(&str, Make); 7] = [
        ("`loss`", || Link::new().loss(1.01)),
        ("`loss`", || Link::new().loss(-0.1)),
        ("`loss`", || Link::new().loss(f64::NAN)),
        ("`rate`", || Link::new().rate(0)),
        ("`queue`", || Link::new().queue(1499)),
        ("`delay`", || Link::new().delay(Duration::MAX)),
        ("`jitter`", || Link::new().jitter(Duration::MAX)),
    ];
    for (name, link) in links {
        let panic = catch_unwind(link).unwrap_err();
        let text = panic.downcast_ref::<String>().map(String::as_str);
        assert!(text.or(panic.downcast_ref().copied()).unwrap().starts_with(name));
    }
}

#[tokio::test(start_paused = true)]
#[should_panic = "no node of this simulation was started at"]
async fn unknown_address_panics() {
    Simulation::new(1, Link::new()).kill(&Address::new("sim", "a", 1).unwrap());
}

#[test]
#[should_panic = "inside its tokio runtime"]
fn needs_a_runtime() {
    Simulation::new(1, Link::new());
}
