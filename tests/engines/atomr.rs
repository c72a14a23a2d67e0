//! Real atomr daemons over QUIC: three find each other, one joins late, one stops and is downed, one
//! is killed and is downed by what the transport knows.

use std::sync::Arc;
use std::time::{Duration, Instant};

use atomr_cluster::{
    ClusterDaemonHandle, ClusterEventBus, DaemonConfig, GossipPdu, Member, MemberStatus,
    MembershipState, RecordingSink, VectorClock, spawn_daemon,
};
use atomr_core::actor::Address as AtomrAddress;
use cluster_quic::atomr::{JoinError, down_lost_members, join_through};
use cluster_quic::errors::AssociationError;
use cluster_quic::{
    ClusterTransport, Config, ConfigBuilder, DevCa, Event, Identity, InProcessNetwork, RemoteTell,
};
use kit::{Folder, free_port, identity};

use crate::process::{Process, serve, told};
use crate::{LIMIT, until};

const GOSSIP: Duration = Duration::from_millis(30);

/// An atomr node as its users build one.
struct DaemonNode {
    transport: ClusterTransport,
    daemon: Arc<ClusterDaemonHandle>,
    sink: Arc<RecordingSink>,
}

fn config() -> ConfigBuilder {
    let ms = Duration::from_millis;
    Config::builder("cluster").idle_timeout(ms(1_000)).keep_alive(ms(200)).dial_timeout(ms(500))
}

/// Outlasts the start of a process, which takes seconds on a busy machine. Both nodes need it, because QUIC uses the shorter
/// of their idle timeouts.
fn patient() -> ConfigBuilder {
    config().idle_timeout(LIMIT).dial_timeout(LIMIT)
}

impl DaemonNode {
    async fn start(config: Config, identity: &Identity, seed: Option<&AtomrAddress>) -> Self {
        let transport = ClusterTransport::bind(config, identity).unwrap();
        let address = AtomrAddress::from(transport.address());
        let daemon = spawn_daemon(
            address.clone(),
            Arc::new(transport.clone()),
            ClusterEventBus::new(),
            DaemonConfig { gossip_interval: GOSSIP },
        );
        let sink = Arc::new(RecordingSink::default());
        let as_atomr_s: Arc<dyn atomr_cluster::RemoteMessageSink> = sink.clone();
        transport.start(daemon.gossip_inbox(), as_atomr_s).unwrap();
        let roles = vec!["worker".to_owned()];
        match seed {
            Some(seed) => join_through(&transport, &daemon, roles, seed, LIMIT).await.unwrap(),
            None => daemon.join(Member::new(address, roles)),
        }
        Self { transport, daemon: Arc::new(daemon), sink }
    }

    fn address(&self) -> AtomrAddress {
        self.transport.address().into()
    }

    /// The addresses of the members that this daemon sees Up.
    fn up(&self) -> Vec<AtomrAddress> {
        let members = self.daemon.snapshot().state.members;
        let up = members.into_iter().filter(|member| member.status == MemberStatus::Up);
        up.map(|member| member.address).collect()
    }
}

/// Waits until every one of `nodes` sees exactly `members` Up.
async fn converge(nodes: &[&DaemonNode], members: &[AtomrAddress]) {
    let same = |node: &&DaemonNode| {
        let up = node.up();
        up.len() == members.len() && members.iter().all(|member| up.contains(member))
    };
    let views = || nodes.iter().map(|node| node.up()).collect::<Vec<_>>();
    until("all agree on the members", || nodes.iter().all(same), views).await;
}

#[tokio::test]
async fn three_daemons_see_each_other_up_and_one_joins_late() {
    let ca = DevCa::new("atomr").unwrap();
    let identity = ca.identity(&["127.0.0.1"]).unwrap();
    let node = async |seed: Option<&AtomrAddress>| {
        DaemonNode::start(config().build().unwrap(), &identity, seed).await
    };
    let a = node(None).await;
    let b = node(Some(&a.address())).await;
    converge(&[&a, &b], &[a.address(), b.address()]).await;
    let c = node(Some(&b.address())).await;
    converge(&[&a, &b, &c], &[a.address(), b.address(), c.address()]).await;
    let members = a.daemon.snapshot().state.members;
    assert!(members.iter().all(|member| member.roles == ["worker"]), "{members:?}");
    // Remote tells reach atomr's sink, with the parameters of its own transport.
    let target = format!("{}/user/echo", c.address());
    let send = a.transport.send_remote(
        &c.address(),
        target.clone(),
        "json:Hello".into(),
        b"hi".to_vec(),
        Some("/user/me".into()),
    );
    send.unwrap();
    a.transport.flush(c.transport.address()).await.unwrap();
    let records = c.sink.records.lock().clone();
    assert_eq!(records.len(), 1);
    assert_eq!((&records[0].target_path, &*records[0].payload), (&target, &b"hi"[..]));
    assert_eq!(records[0].sender_path.as_deref(), Some("/user/me"));
    let tcp = AtomrAddress::remote("akka.tcp", "cluster", "127.0.0.1", 1);
    assert!(a.transport.send_remote(&tcp, target, String::new(), vec![], None).is_err());
}

#[tokio::test]
async fn host_names_work_where_numeric_ipv6_cannot() {
    let ca = DevCa::new("atomr").unwrap();
    let identity = ca.identity(&["localhost"]).unwrap();
    let node = async |seed: Option<&AtomrAddress>| {
        DaemonNode::start(config().advertise_host("localhost").build().unwrap(), &identity, seed)
            .await
    };
    let a = node(None).await;
    let b = node(Some(&a.address())).await;
    converge(&[&a, &b], &[a.address(), b.address()]).await;
}

#[tokio::test]
async fn a_stopped_member_that_is_downed_on_the_others_is_gone() {
    let ca = DevCa::new("atomr").unwrap();
    let identity = ca.identity(&["127.0.0.1"]).unwrap();
    let node = async |seed: Option<&AtomrAddress>| {
        DaemonNode::start(config().build().unwrap(), &identity, seed).await
    };
    let a = node(None).await;
    let b = node(Some(&a.address())).await;
    let c = node(Some(&a.address())).await;
    let all = [a.address(), b.address(), c.address()];
    converge(&[&a, &b, &c], &all).await;
    let DaemonNode { transport, daemon, .. } = c;
    Arc::into_inner(daemon).unwrap().shutdown().await;
    assert!(transport.shutdown(Duration::from_secs(2)).await.is_clean());
    // Both in the same gossip interval: atomr's merge brings back what one of them still has Up, and so does gossip that is
    // under way.
    let (begin, mut gone) = (Instant::now(), 0);
    while gone < 10 {
        a.daemon.down(all[2].clone());
        b.daemon.down(all[2].clone());
        assert!(begin.elapsed() < LIMIT);
        tokio::time::sleep(GOSSIP).await;
        gone = if a.up().len() + b.up().len() > 4 { 0 } else { gone + 1 };
    }
    converge(&[&a, &b], &all[..2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_member_is_downed_after_the_configured_time() {
    let dir = Folder::new();
    let identity = identity(&dir);
    let node = async |seed: Option<&AtomrAddress>| {
        DaemonNode::start(config().build().unwrap(), &identity, seed).await
    };
    let a = node(None).await;
    let b = node(Some(&a.address())).await;
    let mut killed = Process::start(CHILD, &dir, Some(a.transport.address()), 0);
    let third = killed.address.clone();
    converge(&[&a, &b], &[a.address(), b.address(), AtomrAddress::from(&third)]).await;
    // Longer than a busy machine takes for what must not wait for it.
    let after = Duration::from_secs(4);
    let helpers = [&a, &b].map(|node| down_lost_members(&node.transport, &node.daemon, after));
    killed.kill();
    let begin = Instant::now();
    converge(&[&a, &b], &[a.address(), b.address()]).await;
    assert!(begin.elapsed() >= after, "not before its time");
    // It stays down, though each merges what the other had: at once, or when its return has died out.
    let settled = async {
        let mut rounds = 0;
        while rounds < 10 {
            tokio::time::sleep(GOSSIP).await;
            rounds = if (a.up().len(), b.up().len()) == (2, 2) { rounds + 1 } else { 0 };
        }
    };
    tokio::time::timeout(LIMIT, settled).await.expect("it stays down");
    // What a third brings back has no new time to wait out.
    let mut late = MembershipState::new();
    let up = Member { status: MemberStatus::Up, ..Member::new((&third).into(), vec![]) };
    late.add_or_update(up);
    let mut version = VectorClock::new();
    version.tick("brought back");
    let begin = Instant::now();
    let from = third.to_string();
    a.daemon.apply_gossip(GossipPdu::Envelope { from, version, state: late });
    while !a.daemon.snapshot().version.versions.contains_key("brought back") {
        tokio::task::yield_now().await;
    }
    converge(&[&a, &b], &[a.address(), b.address()]).await;
    assert!(begin.elapsed() < after, "downed again at once: {:?}", begin.elapsed());
    helpers.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_process_s_return_is_noticed_by_its_reset() {
    let dir = Folder::new();
    let a = DaemonNode::start(patient().build().unwrap(), &identity(&dir), None).await;
    let mut events = a.transport.events();
    let mut first = Process::start(CHILD, &dir, None, free_port());
    let address = first.address.clone();
    a.transport.tell(&address, tell()).unwrap();
    a.transport.flush(&address).await.unwrap();
    first.kill();
    let second = Process::start(CHILD, &dir, None, address.port());
    assert_eq!(second.address, address);
    let begin = Instant::now();
    a.transport.tell(&address, tell()).unwrap();
    let mut reset = false;
    loop {
        let event = tokio::time::timeout(LIMIT, events.recv()).await.expect("it is noticed");
        match event.unwrap() {
            Event::PeerDown { reason, .. } => {
                // The host responds to a packet that comes between the two processes.
                assert!(
                    matches!(reason, AssociationError::Reset | AssociationError::PortClosed),
                    "{reason}"
                );
                reset = true;
            }
            Event::PeerRestarted { peer, old, new } => {
                assert_eq!(peer, address);
                assert!(new > old);
                break;
            }
            _ => {}
        }
    }
    assert!(reset, "noticed by something else");
    // That it takes less than a second is shown where time is simulated (row 10).
    println!("noticed {:?} after the new process listened", begin.elapsed());
}

fn tell() -> RemoteTell {
    RemoteTell::new("/t", "", "")
}

const CHILD: &str = "atomr::child_process";

#[test]
#[ignore = "run by other tests, as a process of its own"]
fn child_process() {
    let Some(told) = told() else { return };
    let seed = told.seed.as_ref().map(AtomrAddress::from);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let config = patient().bind(([127, 0, 0, 1], told.port).into()).build().unwrap();
    let node = runtime.block_on(DaemonNode::start(config, &identity(&told.dir), seed.as_ref()));
    serve(node.transport.address());
}

#[tokio::test(start_paused = true)]
async fn a_join_that_comes_to_nothing_says_why() {
    let network = InProcessNetwork::new();
    let transport = ClusterTransport::in_process(config().build().unwrap(), &network, "a").unwrap();
    let own = AtomrAddress::from(transport.address());
    let gossip_interval = Duration::from_secs(600);
    let start_daemon = || {
        let config = DaemonConfig { gossip_interval };
        spawn_daemon(own.clone(), Arc::new(transport.clone()), ClusterEventBus::new(), config)
    };
    let join = async |daemon: &ClusterDaemonHandle, seed: &AtomrAddress| {
        let within = Duration::from_secs(1);
        join_through(&transport, daemon, vec![], seed, within).await.unwrap_err()
    };
    let daemon = start_daemon();
    // The first round is at once. The node must become Up without the next, which is far away.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let error = join(&daemon, &own).await;
    assert!(matches!(&error, JoinError::Own { address, .. } if *address == own), "{error}");
    assert!(daemon.snapshot().state.members.is_empty(), "nothing was done");
    let nobody = AtomrAddress::remote("akka.quic", "cluster", "nobody", 1);
    let error = join(&daemon, &nobody).await;
    assert!(matches!(&error, JoinError::SeedSilent { seed, .. } if *seed == nobody), "{error}");

    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entered = runtime.enter();
    let ended = start_daemon();
    drop(entered);
    runtime.shutdown_background();
    let error = join(&ended, &nobody).await;
    assert!(matches!(error, JoinError::NotUp { .. }), "{error}");
}

/// Another node may hear of its return first.
#[tokio::test(start_paused = true)]
async fn a_downed_member_that_comes_back_later_has_the_whole_time_to_connect() {
    let network = InProcessNetwork::new();
    let transport = ClusterTransport::in_process(config().build().unwrap(), &network, "a").unwrap();
    let daemon = Arc::new(spawn_daemon(
        transport.address().into(),
        Arc::new(transport.clone()),
        ClusterEventBus::new(),
        DaemonConfig { gossip_interval: GOSSIP },
    ));
    daemon.join(Member::new(transport.address().into(), vec![]));
    // Only a majority downs a member.
    let witness = ClusterTransport::in_process(config().build().unwrap(), &network, "b").unwrap();
    witness.on_gossip(tokio::sync::mpsc::unbounded_channel::<GossipPdu>().0).unwrap();
    daemon.join(Member::new(witness.address().into(), vec![]));
    let after = Duration::from_secs(20);
    let helper = down_lost_members(&transport, &daemon, after);
    let other = AtomrAddress::remote("akka.quic", "cluster", "other", 1);
    let is_up = || {
        let members = daemon.snapshot().state.members;
        members.iter().any(|one| one.address == other && one.status == MemberStatus::Up)
    };
    for life in ["first", "second", "third", "fourth"] {
        let mut state = MembershipState::new();
        state.add_or_update(Member {
            status: MemberStatus::Up,
            ..Member::new(other.clone(), vec![])
        });
        let mut version = VectorClock::new();
        version.tick(life);
        daemon.apply_gossip(GossipPdu::Envelope { from: other.to_string(), version, state });
        tokio::time::sleep(after / 2).await;
        assert!(is_up(), "{life}");
        if life == "third" {
            // Another node has downed it.
            daemon.down(other.clone());
        }
        tokio::time::sleep(after).await;
        assert!(!is_up(), "{life}");
    }
    helper.abort();
}
