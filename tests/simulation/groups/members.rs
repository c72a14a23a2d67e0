//! Where a group's members come from, and which of them own a key.

use cluster_quic::foca::{Swim, lan};
use tokio::sync::watch;

use super::*;

#[tokio::test(start_paused = true)]
async fn owners_are_those_of_the_specification() {
    let page =
        include_str!("../../../docs/wire.md").split_once("## The owners of a key").unwrap().1;
    let rows = page.lines().take_while(|line| !line.starts_with("## "));
    let rows: Vec<Vec<_>> =
        rows.map(|row| row.split('|').map(|c| c.trim().trim_matches('`')).collect()).collect();
    let members = rows.iter().filter_map(|row| row.get(2)?.parse().ok());
    let members: Vec<Address> = members.collect();
    let cluster = Cluster::new(1, 0);
    let group = Group::new(&cluster.client, &members);
    let keys: Vec<_> = rows.iter().filter(|row| row.len() > 3 && row[1].starts_with('"')).collect();
    assert_eq!((members.len(), keys.len()), (4, 4));
    for row in keys {
        let ranks = row[3].split(", ").map(|n| members[n.parse::<usize>().unwrap() - 1].clone());
        let ranks: Vec<_> = ranks.collect();
        for count in 0..6 {
            assert_eq!(
                group.owners(row[1].trim_matches('"'), count).members(),
                ranks[..count.min(4)]
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_spread_evenly_and_move_only_with_their_owner() {
    let cluster = Cluster::new(1, 5);
    let without = cluster.group.filter(|member| member.host() != "n0");
    let mut counts = std::collections::BTreeMap::<_, u32>::new();
    for key in (0..10_000_u32).map(u32::to_be_bytes) {
        let owners = cluster.group.owners(key, 2).members();
        let heir = &owners[usize::from(owners[0].host() == "n0")];
        assert_eq!(&without.owners(key, 1).members()[0], heir);
        *counts.entry(owners).or_default() += 1;
    }
    assert!(counts.len() == 20 && counts.values().all(|n| (420..580).contains(n)), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn waiting_call_finds_the_key_s_next_owner() {
    let cluster = Cluster::new(1, 3);
    cluster.serve_all(MS(0)).await;
    let (members, source) = watch::channel(cluster.group.members());
    let owner = Group::watch(&cluster.client, source, Clone::clone).owners("key", 1);
    let [first, second] = &cluster.group.owners("key", 2).members()[..] else { panic!() };
    cluster.simulation.kill(first);
    let remove = async move {
        sleep(3 * SECOND).await;
        members.send_modify(|members| members.retain(|member| member != first));
    };
    let n = tokio::join!(owner.any(WORK.idempotent(), &0).within(4 * SECOND), remove).0.unwrap();
    assert_eq!((cluster.address(n), owner.members()), (second, vec![second.clone()]));
}

#[tokio::test(start_paused = true)]
async fn names_are_followed_and_a_silent_record_is_missing() {
    let mut cluster = Cluster::new(1, 2);
    cluster.serve_all(MS(0)).await;
    cluster.simulation.kill(cluster.address(1));
    let node = &start(&cluster.simulation, "other");
    assert!(Group::discover(node, ["no port"]).await.is_err());
    let group = Group::discover(node, ["n0:1", "n1:1", "n2:1"]).await.unwrap();
    let partial = group.all(WORK, &0).await.unwrap_err();
    assert_eq!(
        (partial.responses, partial.missing.len()),
        (vec![(cluster.address(0).clone(), 0)], 1)
    );

    cluster.members.truncate(1);
    cluster.members.extend(["n1", "n2"].map(|host| start(&cluster.simulation, host)));
    cluster.serve_all(MS(0)).await;
    sleep(10 * SECOND).await;
    assert_eq!(group.members(), [0, 1, 2].map(|n| cluster.address(n).clone()));
    assert_eq!(group.all(WORK, &1).await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn draining_node_still_asks_all_members() {
    const QUERY: Method<u64, usize, Status> = Method::new("query");
    let cluster = Cluster::new(1, 3);
    cluster.serve_all(MS(10)).await;
    let swims: Vec<_> =
        cluster.members.iter().map(|node| Swim::start(node, lan(3)).unwrap()).collect();
    swims.iter().for_each(|swim| swim.join_at(["n0:1"]).unwrap());
    sleep(5 * SECOND).await;
    let query = async |group: Group, _, wait| {
        sleep(MS(wait)).await;
        Ok(group.all(WORK, &0).await?.len())
    };
    QUERY.serve_with(&cluster.members[0], swims[0].group(), query).unwrap();
    let drain = async {
        sleep(MS(50)).await;
        swims[0].leave().await;
        assert!(swims[0].all_members().is_empty() && swims[0].members().is_empty());
        assert!(!swims[0].joined().await);
        sleep(MS(500)).await;
        assert!(cluster.members[0].shutdown(5 * SECOND).await.is_clean());
    };
    let [before, during] =
        [300, 1000].map(|wait| QUERY.call(&cluster.client, cluster.address(0), &wait));
    assert_eq!(tokio::join!(before, during, drain), (Ok(3), Ok(3), ()));
    assert_eq!(swims[1].group().members(), [1, 2].map(|n| cluster.address(n).clone()));
}

const PODS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];

fn publish(simulation: &Simulation, records: &[&str]) {
    simulation.set_records("kv", Some(records.iter().map(|ip| ip.parse().unwrap()).collect()));
}

fn hosts(group: &Group) -> Vec<String> {
    group.members().iter().map(|member| member.host().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn record_that_never_responded_takes_no_key() {
    let Cluster { simulation, client, .. } = Cluster::new(1, 0);
    let _pods = PODS.map(|ip| start(&simulation, ip));
    publish(&simulation, &PODS);
    let healthy = Group::discover(&client, ["kv:1"]).await.unwrap();
    let owners =
        |group: &Group| Vec::from_iter((0..200).map(|key| group.owners([key], 2).members()));
    let before = owners(&healthy);
    publish(&simulation, &[&PODS[..], &["10.0.0.4"]].concat());
    sleep(20 * SECOND).await;
    // This makes the record a known peer, which must not count as a response.
    assert_eq!(healthy.all(WORK, &0).await.unwrap_err().members, 4);
    let later = Group::discover(&client, ["kv:1"]).await.unwrap();
    assert!(owners(&healthy) == before && owners(&later) == before);
    let _listening = start(&simulation, "10.0.0.4");
    sleep(10 * SECOND).await;
    assert!(owners(&healthy) != before && owners(&later) == owners(&healthy));
}

#[tokio::test(start_paused = true)]
async fn name_that_is_gone_has_no_members_and_an_outage_changes_nothing() {
    let Cluster { simulation, client, members, .. } = Cluster::new(1, 1);
    let ip = "198.18.0.2";
    publish(&simulation, &[ip]);
    let group = Group::discover(&client, ["kv:1"]).await.unwrap();
    assert_eq!(hosts(&group), ["n0"]);
    simulation.set_records("kv", None);
    group.all(WORK, &0).await.unwrap_err();
    members[0].shutdown(SECOND).await;
    sleep(10 * SECOND).await;
    simulation.set_records("stranger", Some(vec![ip.parse().unwrap()]));
    let _stranger = start(&simulation, "stranger");
    sleep(30 * SECOND).await;
    assert_eq!(hosts(&group), ["n0"]);
    publish(&simulation, &[]);
    sleep(2 * SECOND).await;
    assert_eq!(group.members(), []);
    publish(&simulation, &[ip]);
    sleep(3 * SECOND).await;
    assert_eq!(hosts(&group), ["stranger"]);
}
