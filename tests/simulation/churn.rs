//! Peers that die, leave and come back.

use std::future::ready;
use std::time::Duration;

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, ConfigBuilder, InProcessNetwork, Method, RemoteTell};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

const PING: Method<(), ()> = Method::new("ping");

fn config() -> ConfigBuilder {
    Config::builder("test")
}

fn in_process(network: &InProcessNetwork, config: ConfigBuilder, host: &str) -> ClusterTransport {
    ClusterTransport::in_process(config.build().unwrap(), network, host).unwrap()
}

#[tokio::test(start_paused = true)]
async fn dead_peers_leave_the_node_s_budget_to_a_healthy_one() {
    let network = InProcessNetwork::with_seed(1);
    let node = in_process(&network, config().node_budget(64 << 20), "node");
    let healthy = in_process(&network, config(), "healthy");
    healthy.on_tell(|_| async {}).unwrap();
    let dead = |n| node.peer(&format!("akka.quic://test@dead{n}:1").parse().unwrap()).unwrap();
    let tell = || RemoteTell::new("/a", "", vec![0; 256 << 10]);
    let mut refused = 0;
    for _ in 0..100 {
        refused += (0..10).filter(|n| dead(*n).tell(tell()).is_err()).count();
        node.peer(healthy.address()).unwrap().tell(tell()).unwrap();
        sleep(SECOND / 10).await;
    }
    assert!(refused > 700, "the dead peers got {} tells", 1000 - refused);
}

#[tokio::test(start_paused = true)]
async fn departed_clients_give_up_their_slots_and_no_loss_is_silent() {
    for (max_peers, pause, tells) in [(4, 10, false), (64, 25, false), (64, 1500, true)] {
        let simulation = Simulation::new(1, Link::new());
        let start = |config: ConfigBuilder, host| simulation.start(config.build().unwrap(), host);
        let server =
            start(config().max_peers(max_peers).retention(3600 * SECOND), "server").unwrap();
        PING.serve(&server, |_, ()| async { Ok(()) }).unwrap();
        let (returned, letters) = mpsc::unbounded_channel();
        server.on_dead_letter(move |_| _ = returned.send(())).unwrap();
        for port in 1..=100 {
            let client = start(config().advertise_port(port), "clients").unwrap();
            PING.call(&client, server.address(), &()).within(SECOND).await.unwrap();
            client.shutdown(SECOND).await;
            if tells {
                server.peer(client.address()).unwrap().tell(RemoteTell::new("/a", "", "")).unwrap();
            }
            sleep(MS(pause)).await;
        }
        let waiting = server.peers().into_iter().map(|peer| peer.tells().queued_frames);
        assert_eq!(waiting.sum::<u64>() + letters.len() as u64, if tells { 100 } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_clean_shutdown_each_call_was_answered_or_is_unhandled() {
    for (seed, delay, loss) in [(1, 1, 0.0), (2, 20, 0.0), (3, 5, 0.02)] {
        let simulation = Simulation::new(seed, Link::new().delay(MS(delay)).loss(loss));
        let start = |host| simulation.start(config().build().unwrap(), host).unwrap();
        let client = start("client");
        for host in ["a", "b", "c", "d", "e"] {
            let (server, (handled, handlings)) = (start(host), mpsc::unbounded_channel());
            PING.serve(&server, move |_, ()| ready(handled.send(()).map_err(|_| String::new())))
                .unwrap();
            PING.call(&client, server.address(), &()).await.unwrap();
            let (leaving, mut calls) = (server.clone(), Vec::new());
            let report = tokio::spawn(async move {
                sleep(MS(50)).await;
                leaving.shutdown(10 * SECOND).await
            });
            for _ in 0..300 {
                calls.push(tokio::spawn(PING.call(&client, server.address(), &()).within(SECOND)));
                sleep(MS(1)).await;
            }
            assert!(report.await.unwrap().is_clean());
            let mut answered = 1;
            for call in calls {
                match call.await.unwrap() {
                    Ok(()) => answered += 1,
                    Err(error) => assert!(error.is_unhandled(), "seed {seed}: {error}"),
                }
            }
            assert_eq!(answered, handlings.len());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_find_a_returned_server_within_about_a_second() {
    for (away, fail_fast) in (45_000..120_000).step_by(7_300).zip([false, true].into_iter().cycle())
    {
        let simulation = Simulation::new(away, Link::new());
        let start = |host| simulation.start(config().build().unwrap(), host).unwrap();
        let (client, server) = (start("client"), start("server"));
        let (node, to) = (client.clone(), server.address().clone());
        client.peer(&to).unwrap().connect().await.unwrap();
        simulation.kill(&to);
        let (answered, mut answers) = mpsc::unbounded_channel();
        let calling = tokio::spawn(async move {
            loop {
                let (call, answered) = (PING.call(&node, &to, &()), answered.clone());
                let call = if fail_fast { call.fail_fast() } else { call };
                tokio::spawn(async move { call.await.map(|()| answered.send(())) });
                sleep(MS(100)).await;
            }
        });
        sleep(MS(away)).await;
        let dials: u64 = client.peer_stats(server.address()).unwrap().failed_dials.values().sum();
        assert!(dials <= away / 5000, "{dials} dials in {away} ms");
        let server = start("server");
        PING.serve(&server, |_, ()| async { Ok(()) }).unwrap();
        timeout(MS(1500), answers.recv()).await.unwrap_or_else(|_| panic!("away for {away} ms"));
        calling.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn first_contact_fails_fast_only_if_the_peer_is_dead() {
    for (delay, dead) in [(1, true), (1, false), (150, false), (400, false)] {
        let simulation = Simulation::new(1, Link::new().delay(MS(delay)));
        let start = |host| simulation.start(config().build().unwrap(), host).unwrap();
        let (client, server) = (start("client"), start("server"));
        PING.serve(&server, |_, ()| async { Ok(()) }).unwrap();
        if dead {
            simulation.kill(server.address());
        }
        let begin = Instant::now();
        match PING.call(&client, server.address(), &()).fail_fast().await {
            Ok(()) => assert!(!dead),
            Err(error) => {
                assert!(dead && error.is_unhandled() && begin.elapsed() <= MS(1010), "{error}")
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restarting_peer_keeps_its_tells_while_a_slot_is_free() {
    let network = InProcessNetwork::with_seed(1);
    let node = in_process(&network, config().max_peers(16), "node");
    let others: Vec<_> =
        (0..15).map(|n| in_process(&network, config(), &format!("n{n}"))).collect();
    for other in &others[..14] {
        node.peer(other.address()).unwrap().connect().await.unwrap();
    }
    others[0].shutdown(SECOND).await;
    node.peer(others[0].address()).unwrap().tell(RemoteTell::new("/a", "", "")).unwrap();
    node.peer(others[14].address()).unwrap().connect().await.unwrap();
    sleep(SECOND).await;
    assert_eq!(node.peer_stats(others[0].address()).unwrap().tells().queued_frames, 1);
}
