//! Clusters that form and heal through their seeds, in simulated time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, spawn_chitchat};
use cluster_quic::chitchat::{ChitchatTransport, stay_joined};
use cluster_quic::errors::AssociationError;
use cluster_quic::foca::{Swim, lan};
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{
    ClusterTransport, Config, ConfigBuilder, DevCa, Event, Identity, InProcessNetwork,
};
use kit::until;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

struct SeedNetwork {
    world: Simulation,
    ca: DevCa,
    identity: Identity,
}

fn config() -> ConfigBuilder {
    Config::builder("seeds")
}

fn at(number: u8) -> SocketAddr {
    ([127, 0, 0, 1], 1000 + u16::from(number)).into()
}

impl SeedNetwork {
    fn new() -> Self {
        let ca = DevCa::new("seeds").unwrap();
        let identity = ca.identity(&["127.0.0.1"]).unwrap();
        Self { world: Simulation::shared(Pipe::default()), ca, identity }
    }

    fn node(&self, number: u8) -> ClusterTransport {
        self.world.bind_at(number, config(), &self.identity)
    }

    fn swim(&self, number: u8, seeds: &[u8]) -> (ClusterTransport, Swim) {
        let node = self.node(number);
        let swim = Swim::start(&node, lan(4)).unwrap();
        swim.join_at(seeds.iter().map(|seed| at(*seed))).unwrap();
        (node, swim)
    }

    /// A pipe for all traffic between the odd and the even nodes.
    fn border(&self) -> PipeId {
        let pipe = self.world.network().pipe(Pipe::default());
        for (odd, even) in [(1, 2), (1, 4), (3, 2), (3, 4)] {
            self.world.network().route(at(odd), at(even), pipe);
            self.world.network().route(at(even), at(odd), pipe);
        }
        pipe
    }

    fn partition(&self, border: PipeId, partitioned: bool) {
        self.world.network().change(border, |pipe| pipe.cut = partitioned);
    }
}

/// Whether each node lists the present processes of all.
fn is_one_cluster(nodes: &[(ClusterTransport, Swim)]) -> bool {
    nodes.iter().all(|(_, swim)| {
        let members = swim.all_members().into_iter().map(|member| member.incarnation);
        members.eq(nodes.iter().map(|(node, _)| node.incarnation()))
    })
}

#[tokio::test(start_paused = true)]
async fn halves_merge_after_a_long_partition() {
    // The lengths meet different phases of the dials' backoff.
    for (together_first, seconds) in [(false, 90), (false, 93), (false, 97), (true, 15), (true, 91)]
    {
        let net = SeedNetwork::new();
        let border = net.border();
        net.partition(border, !together_first);
        let nodes = [1, 2, 3, 4].map(|number| net.swim(number, &[1, 2]));
        sleep(10 * SECOND).await;
        net.partition(border, true);
        sleep(seconds * SECOND).await;
        assert!(nodes.iter().all(|(_, swim)| swim.members().len() == 1));
        net.partition(border, false);
        sleep(10 * SECOND).await;
        for _ in 0..30 {
            assert!(is_one_cluster(&nodes), "{together_first}, {seconds} s");
            sleep(SECOND).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_seed_is_a_member_again_soon_after_its_restart() {
    for (killed, away) in [(true, 0), (false, 0), (true, 3), (true, 20), (false, 22), (true, 100)] {
        let net = SeedNetwork::new();
        let mut nodes = Vec::from([1, 2, 3].map(|number| net.swim(number, &[1])));
        sleep(10 * SECOND).await;
        assert!(is_one_cluster(&nodes));
        if killed {
            net.world.network().unplug(at(1));
        }
        nodes.remove(0).0.shutdown(SECOND).await;
        sleep(away * SECOND).await;
        nodes.insert(0, net.swim(1, &[1]));
        let took = until("one cluster", || is_one_cluster(&nodes)).await;
        assert!(took < 5 * SECOND, "{took:?}, killed: {killed}, after {away} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_has_joined_when_it_knows_a_member_or_is_the_only_seed() {
    let net = SeedNetwork::new();
    let (_b, second) = net.swim(2, &[1, 2]);
    assert!(timeout(20 * SECOND, second.joined()).await.is_err());
    assert_eq!(second.all_members().len(), 1);
    let (_a, first) = net.swim(1, &[1]);
    assert_eq!(timeout(SECOND / 10, first.joined()).await, Ok(true));
    assert_eq!(timeout(5 * SECOND, second.joined()).await, Ok(true));
    assert_eq!((second.members().len(), second.all_members().len()), (1, 2));
    second.leave().await;
    assert!(!second.joined().await && second.all_members().is_empty());
    assert!(first.join_at(["no port"]).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_seed_is_found_under_its_advertised_address_until_it_is_a_member() {
    let net = SeedNetwork::new();
    let named = |number, name| {
        let identity = net.ca.identity(&[name]).unwrap();
        net.world.bind_at(number, config().advertise_host(name), &identity)
    };
    let (a, b) = (named(1, "a.test"), named(2, "b.test"));
    let mut seeds = a.seeds([at(1), at(2)]).unwrap();
    for _ in 0..3 {
        assert_eq!(seeds.absent(|_| false).await.as_ref(), Some(b.address()));
    }
    assert!(timeout(60 * SECOND, seeds.absent(|seed| seed == b.address())).await.is_err());
    assert_eq!((a.refused_connections(), b.refused_connections(), b.peers().len()), (0, 0, 0));
    a.shutdown(SECOND).await;
    assert_eq!(seeds.absent(|_| false).await, None);
}

#[tokio::test(start_paused = true)]
async fn seeds_of_another_ca_or_cluster_are_reported_once_and_never_returned() {
    let net = SeedNetwork::new();
    let a = net.node(1);
    // It trusts our CA, so only our check can refuse it.
    let foreign = DevCa::new("other").unwrap().issue(&["127.0.0.1"]).unwrap();
    let [chain, key, ca] = [&*foreign.chain, &foreign.key, net.ca.certificate()].map(str::as_bytes);
    let _b = net.world.bind_at(2, config(), &Identity::from_pem(chain, key, ca).unwrap());
    let _c = net.world.bind_at(3, config().cluster("other"), &net.identity);
    let mut events = a.events();
    let mut seeds = a.seeds([at(2), at(3)]).unwrap();
    assert!(timeout(60 * SECOND, seeds.absent(|_| false)).await.is_err());
    let mut errors = Vec::new();
    while let Ok(Some(Event::DialFailed { error, .. })) = timeout(SECOND, events.recv()).await {
        errors.push(AssociationError::kind(&error));
    }
    errors.sort_unstable();
    assert_eq!(errors, ["certificate", "cluster"]);
}

#[tokio::test(start_paused = true)]
async fn chitchat_joins_through_a_seed_that_starts_later() {
    let network = InProcessNetwork::new();
    let start = async |host| {
        let node = ClusterTransport::in_process(config().build().unwrap(), &network, host).unwrap();
        let transport = ChitchatTransport::new(&node).unwrap();
        let config = ChitchatConfig {
            chitchat_id: transport.chitchat_id(host),
            listen_addr: transport.address(),
            cluster_id: "seeds".into(),
            gossip_interval: SECOND / 2,
            seed_nodes: Vec::new(),
            failure_detector_config: Default::default(),
            marked_for_deletion_grace_period: 3600 * SECOND,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let handle = Arc::new(spawn_chitchat(config, Vec::new(), &transport).await.unwrap());
        let live = handle.with_chitchat(|state| state.live_nodes_watcher()).await;
        let seeds = node.seeds(["10.0.0.2:1"]).unwrap();
        tokio::spawn(async move { stay_joined(&handle, seeds).await });
        (node, live)
    };
    let (_a, first) = start("10.0.0.1").await;
    sleep(100 * SECOND).await;
    let (_b, second) = start("10.0.0.2").await;
    let took = until("both are live", || first.borrow().len() + second.borrow().len() == 4).await;
    assert!(took < 10 * SECOND, "{took:?}");
}
