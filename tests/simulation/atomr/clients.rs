//! Nodes that send to entities without being members.

use std::time::Duration;

use cluster_quic::atomr::{ClusterClient, Entities};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Address, CallError, ClusterTransport, Config};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::accounts::{self, CLIENTS, Job, ledger};
use super::moves::bank;
use super::puppets::{self, Hooks, MS, Op, keys, ping};
use super::world::{CLUSTER, World, address};
use super::{repeat, secs};

/// It has this `number` among the clients.
pub(super) fn client(world: &World, number: usize) -> (ClusterTransport, ClusterClient) {
    let config = Config::builder("sys").build().unwrap();
    let node = world.simulation.start(config, &format!("client-{number}")).unwrap();
    node.on_dead_letter(|letter| accounts::on_dead_letter(&letter)).unwrap();
    let client = ClusterClient::connect(&node, &world.seeds).unwrap();
    (node, client)
}

/// Sends 200 tells a second to ten keys.
async fn flood(accounts: &Entities<Job>, time: Duration) {
    for n in 0..time.as_millis() / 5 {
        accounts.get((n % 10).to_string()).unwrap().tell(Job::new(CLIENTS, 60 * MS));
        sleep(5 * MS).await;
    }
}

fn count_lost() -> usize {
    ledger(|ledger| {
        ledger.messages.iter().filter(|it| it.handled.is_none() || it.is_reported).count()
    })
}

#[test]
fn client_loses_nothing_while_members_join_leave_and_shut_down() {
    repeat("client_loses_nothing", 2, async |seed| {
        let (mut world, _) = bank(seed, 3).await;
        let (node, client) = client(&world, 0);
        let accounts = client.entities("account").unwrap();
        let changes = async {
            let newcomer = world.start(3, CLUSTER).await;
            accounts::declare(&world, newcomer, "account");
            world.run(secs(3)).await;
            world[0].cluster().leave().await.unwrap();
            assert!(world[0].node.shutdown(secs(5)).await.is_clean());
            let report = world[1].node.shutdown(secs(10)).await;
            assert!(report.is_clean() && report.took < secs(5), "{report:?}");
        };
        tokio::join!(flood(&accounts, secs(12)), changes);
        let report = node.shutdown(secs(30)).await;
        assert!(report.is_clean() && report.took < secs(10), "{report:?}");
        accounts::check(&world);
        assert_eq!(count_lost(), 0);
    });
}

/// A client or a member sends a burst of tells behind a `fault`, while their owner leaves and exits.
fn assert_leaver_waits(tells: usize, fault: fn(&Simulation, &Address)) {
    repeat("leaver_waits", 2, async |seed| {
        let is_member = seed % 2 == 1;
        let (world, of_members) = bank(seed, 3).await;
        let (node, client) = client(&world, 0);
        let (sender, node, accounts) = match is_member {
            true => (1, &world[1].node, of_members[1].clone()),
            false => (CLIENTS, &node, client.entities("account").unwrap()),
        };
        let tell = |n: usize| {
            accounts.get((n % 30).to_string()).unwrap().tell(Job::new(sender, Duration::ZERO));
        };
        (0..200).for_each(tell);
        sleep(secs(1)).await;
        fault(&world.simulation, node.address());
        (0..tells).for_each(tell);
        world[2].cluster().leave().await.unwrap();
        world.simulation.crash(&address(2));
        sleep(secs(5)).await;
        assert_eq!(count_lost(), 0, "is_member: {is_member}");
        accounts::check(&world);
    });
}

/// The burst fills the link's queue, so the sender seems unreachable at first.
#[test]
fn leaver_waits_for_messages_that_are_still_on_a_slow_link() {
    let slow_down = |simulation: &Simulation, sender: &Address| {
        simulation.set_link(sender, &address(2), Link::new().rate(20_000));
    };
    assert_leaver_waits(3000, slow_down);
}

#[test]
fn leaver_waits_for_a_sender_that_is_paused() {
    assert_leaver_waits(30, |simulation, sender| simulation.pause(sender, 2900 * MS));
}

#[tokio::test(start_paused = true)]
async fn client_that_is_cut_off_holds_up_no_member_and_gets_its_losses() {
    let (mut world, _) = bank(1, 3).await;
    let (node, client) = client(&world, 0);
    let accounts = client.entities("account").unwrap();
    flood(&accounts, secs(1)).await;
    sleep(secs(1)).await;
    (0..3).for_each(|host| world.simulation.partition(node.address(), &address(host)));
    let (report, ()) = tokio::join!(world[2].node.shutdown(secs(20)), flood(&accounts, secs(5)));
    assert!(report.is_clean() && report.took < secs(8), "{report:?}");
    world.forget(2);
    (0..3).for_each(|host| world.simulation.heal(node.address(), &address(host)));
    flood(&accounts, secs(10)).await;
    world.run(secs(100)).await;
    accounts::check(&world);
    assert!(count_lost() < 200, "{}", count_lost());
}

#[tokio::test(start_paused = true)]
async fn client_survives_a_crash_and_the_restart_of_every_member() {
    let mut world = puppets::formed(3).await;
    Hooks::new().declare(&world, &[0, 1, 2], "puppet");
    let (_node, client) = client(&world, 1);
    let keys = keys(&client.entities("puppet").unwrap(), 20);
    let owners = async || join_all(keys.iter().map(|key| ping(key, secs(20)))).await;
    sleep(secs(2)).await;
    let on_last = owners().await.iter().position(|owner| *owner == Ok(2)).unwrap();
    let kept = keys[on_last].ask(Op::Keep, secs(600));
    sleep(secs(1)).await;
    world.crash(2);
    let crashed = Instant::now();
    sleep(secs(3)).await;
    assert!(owners().await.iter().all(Result::is_ok) && crashed.elapsed() < secs(9));
    assert!(kept.await.is_err() && crashed.elapsed() < secs(30));

    for _ in 0..2 {
        world.running().into_iter().for_each(|process| world.crash(process));
        for host in 0..3 {
            let process = world.start(host, CLUSTER).await;
            Hooks::new().declare(&world, &[process], "puppet");
        }
        world.run(secs(3)).await;
        let owners = owners().await;
        assert!(owners.iter().all(Result::is_ok), "{owners:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn clients_add_no_gossip_and_have_no_vote() {
    let mut world = puppets::formed(3).await;
    Hooks::new().declare(&world, &[0, 1, 2], "puppet");
    let gossip = |world: &World| {
        let peers = world.processes.iter().flat_map(|process| process.node.peers());
        peers.map(|peer| peer.gossip.accepted + peer.gossip_received).sum::<u64>()
    };
    world.run(secs(5)).await;
    let before = gossip(&world);
    world.run(secs(10)).await;
    let alone = gossip(&world) - before;
    let clients = Vec::from_iter((0..200).map(|number| client(&world, number)));
    let asks =
        clients.iter().map(|(_, client)| ping(&client.singleton("puppet").unwrap(), secs(5)));
    let (replies, ()) = tokio::join!(join_all(asks), sleep(secs(10)));
    assert_eq!(replies, vec![Ok(0); 200]);
    assert_eq!(gossip(&world) - before, 2 * alone);
    clients.iter().for_each(|(node, _)| world.simulation.crash(node.address()));
    world.run(secs(30)).await;
    assert!(world.agree(&[0, 1, 2]));
}

#[tokio::test(start_paused = true)]
async fn client_says_why_it_knows_no_owner() {
    let world = puppets::formed(1).await;
    let ask = async |client: ClusterClient| {
        let error = ping(&client.singleton("puppet").unwrap(), secs(5)).await.unwrap_err();
        assert!(matches!(error, CallError::Unavailable(_)), "{error}");
        error.to_string()
    };
    assert!(ask(client(&world, 0).1).await.contains(r#"no member hosts the kind "puppet""#));
    world[0].node.intercept_incoming(async |_| Err::<(), _>("no token")).unwrap();
    let error = ask(client(&world, 1).1).await;
    assert!(error.contains("cluster-quic/directory") && error.contains("no token"), "{error}");
    world.simulation.crash(&address(0));
    assert!(ask(client(&world, 2).1).await.contains("reached no member"));
}

#[tokio::test(start_paused = true)]
async fn client_that_shuts_down_at_once_delivers_its_message() {
    let (world, _) = bank(1, 3).await;
    let (node, client) = client(&world, 0);
    client.entities("account").unwrap().get("k").unwrap().tell(Job::new(CLIENTS, MS));
    let report = node.shutdown(secs(5)).await;
    assert!(report.is_clean() && report.took < secs(1), "{report:?}");
    assert_eq!(count_lost(), 0);
}

#[tokio::test(start_paused = true)]
async fn replies_to_a_client_that_has_crashed_hold_up_no_shutdown() {
    for later in [secs(2), secs(45)] {
        let world = puppets::formed(1).await;
        Hooks::new().declare(&world, &[0], "puppet");
        let (node, client) = client(&world, 0);
        let _ask =
            client.singleton("puppet").unwrap().ask(|reply| Op::Work(secs(2), reply), secs(5));
        sleep(secs(1)).await;
        world.simulation.crash(node.address());
        sleep(later).await;
        let report = world[0].node.shutdown(secs(30)).await;
        assert!(report.took < secs(6), "{report:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn singleton_refuses_keys_and_the_client_gets_its_message_back() {
    let world = puppets::formed(1).await;
    world[0].cluster().singleton("one", Hooks::new().starter(0)).unwrap();
    let node = world.simulation.start(Config::builder("sys").build().unwrap(), "client").unwrap();
    let entities = ClusterClient::connect(&node, &world.seeds).unwrap().entities("one").unwrap();
    let error = ping(&entities.get("k").unwrap(), secs(5)).await.unwrap_err();
    assert!(error.to_string().contains("singleton"), "{error}");
    let (sender, mut letters) = tokio::sync::mpsc::unbounded_channel();
    let decoder = entities.clone();
    node.on_dead_letter(move |letter| {
        _ = decoder.decode_dead_letter(&letter).map(|it| sender.send(it))
    })
    .unwrap();
    entities.get("k").unwrap().tell(Op::Hang);
    sleep(secs(1)).await;
    assert!(matches!(letters.try_recv(), Ok(Ok(Op::Hang))));
}
