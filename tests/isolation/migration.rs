//! A connection survives a silence, migrates off a dropped flow, and is replaced only if it is lost.

use std::collections::HashSet;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::LinkStats;
use cluster_quic::options::{Congestion, CustomSocket};
use cluster_quic::simulation::unstable::{Network, Pipe, PipeId};
use cluster_quic::{ByteStream, CallError, ClusterTransport, Config, Event, Peer, RemoteTell};
use kit::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::{Nowhere, ProbedCluster, ProbedNode, keep_full, narrow, targets, tell};

const SECOND: Duration = Duration::from_secs(1);

/// Node 0 has dialled node 1.
struct Pair {
    world: ProbedCluster,
    nodes: [ProbedNode; 2],
    /// Each node's handle for the other, and its pipe there.
    peers: [Peer; 2],
    pipes: [PipeId; 2],
}

impl Pair {
    async fn new(pipe: &Pipe) -> Self {
        Self::with(ProbedCluster::new(), pipe, Congestion::LowDelay).await
    }

    async fn with(world: ProbedCluster, pipe: &Pipe, congestion: Congestion) -> Self {
        let nodes = [(); 2].map(|()| {
            let node = world.node(|config| config.congestion(congestion), Arc::new(Nowhere));
            node.transport.on_call("echo", |_, n: u8| async move { n }).unwrap();
            node.transport.on_call("hang", |_, (): ()| pending::<()>()).unwrap();
            let echo = |stream: ByteStream| async {
                let (mut reader, mut writer) = stream.into_split();
                tokio::io::copy(&mut reader, &mut writer).await.map(drop)
            };
            node.transport.on_stream("echo", echo).unwrap();
            node
        });
        let [a, b] = &nodes;
        let pipes = world.join(a, b, pipe);
        let peers = [a.connect(b).await, b.connect(a).await];
        sleep(SECOND).await;
        Self { world, nodes, peers, pipes }
    }

    fn network(&self) -> &Network {
        self.world.simulation.network()
    }

    fn address(&self, n: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.nodes[n].address().port()).into()
    }

    /// The flows on which these nodes last sent.
    fn flows(&self, senders: &[usize]) -> Vec<(SocketAddr, SocketAddr)> {
        senders.iter().map(|&n| self.network().flow(self.address(n), self.address(1 - n))).collect()
    }

    fn drop_flows(&self, flows: &[(SocketAddr, SocketAddr)], drop: bool) {
        flows.iter().for_each(|flow| self.network().drop_flow(*flow, drop));
    }

    fn partition(&self, cut: bool) {
        self.pipes.iter().for_each(|pipe| self.network().change(*pipe, |pipe| pipe.cut = cut));
    }

    async fn cut_for(&self, length: Duration) {
        self.partition(true);
        sleep(length).await;
        self.partition(false);
    }

    fn connections(&self) -> [u64; 2] {
        self.peers.each_ref().map(|peer| peer.stats().associations)
    }

    async fn stream(&self, from: usize) -> ByteStream {
        let mut stream = self.peers[from].open_stream("echo").await.unwrap();
        echo(&mut stream).await;
        stream
    }
}

/// Returns how long a round trip took.
async fn echo(stream: &mut ByteStream) -> Duration {
    let begin = Instant::now();
    stream.write_u32(0xc0ffee).await.unwrap();
    assert_eq!(timeout(20 * SECOND, stream.read_u32()).await.unwrap().unwrap(), 0xc0ffee);
    begin.elapsed()
}

fn lan() -> Pipe {
    Pipe { delay: SECOND / 1000, rate: Some(250_000.0), ..narrow() }
}

#[tokio::test(start_paused = true)]
async fn dropped_flows_break_nothing() {
    for (dropped, caller, lasting) in [&[0, 1][..], &[0], &[1]]
        .into_iter()
        .flat_map(|dropped| [0, 1].map(|caller| (dropped, caller)))
        .flat_map(|(dropped, caller)| [false, true].map(|lasting| (dropped, caller, lasting)))
    {
        let case = format!("flows of {dropped:?}, caller {caller}, lasting: {lasting}");
        let pair = Pair::new(&lan()).await;
        let mut streams = Vec::new();
        for _ in 0..10 {
            streams.push(pair.stream(caller).await);
            sleep(SECOND / 10).await;
            let (flows, begin) = (pair.flows(dropped), Instant::now());
            pair.drop_flows(&flows, true);
            assert_eq!(pair.peers[caller].call("echo", &7_u8).await, Ok(7_u8), "{case}");
            assert!(begin.elapsed() < 2 * SECOND, "{case}: {:?}", begin.elapsed());
            sleep(2 * SECOND).await;
            pair.drop_flows(&flows, lasting);
        }
        for stream in &mut streams {
            assert!(echo(stream).await < SECOND / 10, "{case}");
        }
        assert_eq!(pair.connections(), [1, 1], "{case}");
        sleep(10 * SECOND).await;
        assert!(pair.network().open_spares() <= 1, "{case}: unused ports are closed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_saturated_connection_migrates() {
    for (sender, delay) in [(0, 1), (1, 1), (0, 100), (1, 100)] {
        let pair = Pair::new(&Pipe { delay: Duration::from_millis(delay), ..lan() }).await;
        let peer = &pair.peers[sender];
        let load = keep_full(peer, &targets(peer)[..1], 1000);
        sleep(3 * SECOND).await;
        let mut stream = pair.stream(sender).await;
        pair.drop_flows(&pair.flows(&[0, 1]), true);
        let took = echo(&mut stream).await;
        assert!(took < 3 * SECOND, "sender {sender}, {delay} ms: {took:?}");
        drop(load);
        peer.flush().await.unwrap();
        assert_eq!(pair.connections(), [1, 1]);
    }
}

/// Each node's ACKs leave with its data, in packets that no longer arrive.
#[tokio::test(start_paused = true)]
async fn a_lower_mtu_loses_no_tell_while_both_nodes_send() {
    for (delay, phase) in [1, 50].into_iter().flat_map(|ms| (0..4).map(move |n| (ms, n))) {
        let pair = Pair::new(&Pipe { delay: Duration::from_millis(delay), ..lan() }).await;
        let load = pair.peers.each_ref().map(|peer| keep_full(peer, &targets(peer)[..1], 1000));
        sleep(4 * SECOND + phase * SECOND / 30).await;
        pair.pipes.iter().for_each(|pipe| pair.network().change(*pipe, |pipe| pipe.mtu = 1300));
        let begin = Instant::now();
        until("smaller packets", || {
            pair.peers.iter().all(|peer| peer.stats().link.is_some_and(|link| link.mtu <= 1300))
        })
        .await;
        assert!(begin.elapsed() < 5 * SECOND / 2, "{delay} ms, {phase}: {:?}", begin.elapsed());
        drop(load);
        for peer in &pair.peers {
            peer.flush().await.unwrap();
        }
        assert_eq!(pair.connections(), [1, 1], "{delay} ms, {phase}");
    }
}

/// QUIC's own probes would come 6 and 12 s after the last acknowledgement.
#[tokio::test(start_paused = true)]
async fn traffic_resumes_right_after_a_partition() {
    for (tenths, saturated) in [(7, false), (32, false), (95, false), (15, true), (65, true)] {
        let pair = Pair::new(&lan()).await;
        let mut stream = pair.stream(1).await;
        let peers = pair.peers.iter().filter(|_| saturated);
        let load: Vec<_> = peers.map(|peer| keep_full(peer, &targets(peer)[..1], 1000)).collect();
        // Nearly a keep-alive.
        sleep(19 * SECOND / 10).await;
        pair.partition(true);
        sleep(tenths * SECOND / 10).await;
        pair.partition(false);
        let took = echo(&mut stream).await;
        assert!(took < SECOND, "{took:?} after {tenths} tenths, saturated: {saturated}");
        drop(load);
        sleep(3 * SECOND).await;
        assert_eq!(pair.connections(), [1, 1]);
    }
}

/// The round trips that end a pause measure the pause, and not the path. The paused node's socket overflows, so that they are long.
#[tokio::test(start_paused = true)]
async fn the_rate_recovers_right_after_a_pause() {
    // A busy receiver acknowledges many packets at once, so the RTT's average recovers slowly.
    let busy = Some([SECOND / 200, SECOND / 100]);
    const RATE: f64 = 2e6;
    for ((caller, seconds, size, fits), warm_up) in (0..2)
        .flat_map(|caller| [1, 3, 7].map(|seconds| (caller, seconds)))
        .flat_map(|(caller, seconds)| [100, 300_000].map(|size| (caller, seconds, size)))
        .flat_map(|(caller, seconds, size)| [1, 5, 10].map(|fits| (caller, seconds, size, fits)))
        .flat_map(|case| [900_000, 1_000_000, 1_050_000].map(|warm_up| (case, warm_up)))
    {
        let pair = Pair::new(&Pipe { rate: Some(RATE), bursts: busy, ..Pipe::default() }).await;
        let sink = async |_, _| Ok::<_, String>([]);
        pair.nodes[1 - caller].transport.on_call_bytes("sink", sink).unwrap();
        let call = |size| pair.peers[caller].call_bytes("sink", vec![0; size]);
        // This sets the phase of the pause, and so the ports that the dialler has tried and left.
        call(warm_up).await.unwrap();
        let (length, begin) = (seconds * SECOND, Instant::now());
        pair.network().pause(pair.address(1 - caller), length);
        let during = tokio::spawn(call(size));
        sleep(length * fits / 10).await;
        pair.partition(true);
        sleep_until(begin + length).await;
        pair.partition(false);
        call(250_000).await.unwrap();
        during.await.unwrap().unwrap();
        let late = (begin.elapsed() - length).as_secs_f64() - (250_000 + size) as f64 / RATE;
        assert!(
            late < 0.15,
            "{late} s: caller {caller}, {seconds} s, {size} B, {fits}/10, {warm_up}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn calls_on_a_lost_connection_fail_soon() {
    for (caller, phase) in (1..12).flat_map(|phase| [(0, phase), (1, phase)]) {
        let pair = Pair::new(&lan()).await;
        let call = tokio::spawn(pair.peers[caller].call::<()>("hang", &()));
        sleep(phase * SECOND / 14).await;
        // QUIC does not follow an acceptor to another address.
        pair.network().rebind(pair.address(1), ([127, 0, 0, 2], 20_000).into(), true);
        let begin = Instant::now();
        let result = call.await.unwrap();
        assert!(matches!(result, Err(CallError::ConnectionLost(_))), "{result:?}");
        assert!(begin.elapsed() < 3 * SECOND, "caller {caller}: {:?}", begin.elapsed());
        assert_eq!(pair.peers[caller].call("echo", &7_u8).await, Ok(7_u8));
        assert_eq!(pair.connections(), [2, 2]);
    }
}

/// A sender of full packets receives few, which must not make its new connection look lossy.
#[tokio::test(start_paused = true)]
async fn calls_on_a_lost_connection_fail_soon_while_its_successor_carries_a_backlog() {
    for (caller, sender) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        for (rate, queue) in [(2e6, 20_000), (2e7, 20_000), (2e7, 2_000_000)] {
            let bursts = Some([SECOND / 200, SECOND / 100]);
            let pair = Pair::new(&Pipe { rate: Some(rate), queue, bursts, ..lan() }).await;
            let call = tokio::spawn(pair.peers[caller].call::<()>("hang", &()));
            sleep(SECOND / 10).await;
            pair.network().rebind(pair.address(1), ([127, 0, 0, 2], 20_000).into(), true);
            let (peer, begin) = (&pair.peers[sender], Instant::now());
            let _load = keep_full(peer, &targets(peer)[..1], 60_000);
            let result = call.await.unwrap();
            let case = format!("caller {caller}, sender {sender}, {rate} B/s, queue {queue}");
            assert!(matches!(result, Err(CallError::ConnectionLost(_))), "{case}: {result:?}");
            assert!(begin.elapsed() < 3 * SECOND, "{case}: {:?}", begin.elapsed());
        }
    }
}

/// Many small packets share an acknowledgement too.
#[tokio::test(start_paused = true)]
async fn calls_on_a_lost_connection_fail_soon_while_its_successor_carries_tiny_tells() {
    let pair = Pair::new(&Pipe { bursts: Some([SECOND / 50, SECOND / 25]), ..lan() }).await;
    let call = tokio::spawn(pair.peers[0].call::<()>("hang", &()));
    sleep(SECOND / 10).await;
    pair.network().rebind(pair.address(1), ([127, 0, 0, 2], 20_000).into(), true);
    let begin = Instant::now();
    until("a new connection", || pair.connections() == [2, 2]).await;
    while !call.is_finished() {
        pair.peers[0].tell(tell("/a", &[])).unwrap();
        sleep(SECOND / 1000).await;
    }
    assert!(matches!(call.await.unwrap(), Err(CallError::ConnectionLost(_))));
    assert!(begin.elapsed() < 3 * SECOND, "{:?}", begin.elapsed());
}

/// The old connection is silent, because its probes wait in a queue behind packets whose acknowledgements keep arriving.
/// It then tries shorter packets, and must not take the long ones that it discards for a sign of a small MTU.
#[tokio::test(start_paused = true)]
async fn a_replaced_connection_outlasts_the_queue_of_its_successor() {
    for rate in (60..=180).step_by(20).map(|kilobytes| f64::from(kilobytes) * 1e3) {
        let pipe = Pipe { rate: Some(2e6), queue: 400_000, ..lan() };
        let pair = Pair::with(ProbedCluster::new(), &pipe, Congestion::Cubic).await;
        let mut stream = pair.stream(0).await;
        pair.nodes[0].transport.renew(&pair.world.ca.identity(&["127.0.0.1"]).unwrap()).unwrap();
        until("a new connection", || pair.connections() == [2, 2]).await;
        let _load = keep_full(&pair.peers[0], &targets(&pair.peers[0])[..1], 60_000);
        sleep(5 * SECOND).await;
        pair.network().change(pair.pipes[0], |pipe| pipe.rate = Some(rate));
        sleep(8 * SECOND).await;
        pair.network().change(pair.pipes[0], |pipe| pipe.rate = Some(2e6));
        echo(&mut stream).await;
    }
}

/// Probes are lost while the node discards its long packets, so no long one is acknowledged for a while.
#[tokio::test(start_paused = true)]
async fn random_loss_behind_a_long_queue_is_not_taken_for_a_small_mtu() {
    for (delay, loss) in [1, 5, 20, 75].into_iter().flat_map(|ms| [(ms, 0.2), (ms, 0.3)]) {
        let pipe = Pipe { delay: Duration::from_millis(delay), queue: 400_000, ..lan() };
        let pair = Pair::with(ProbedCluster::new(), &pipe, Congestion::Cubic).await;
        let _load = pair.peers.each_ref().map(|peer| keep_full(peer, &targets(peer)[..1], 1000));
        sleep(3 * SECOND).await;
        pair.network().change(pair.pipes[1], |pipe| pipe.loss = loss);
        let [a, b] = pair.nodes.each_ref().map(|node| async {
            let mut events = node.transport.events();
            while !matches!(
                events.recv().await,
                Some(Event::PeerUnreachable { reason: AssociationError::SmallMtu, .. })
            ) {}
        });
        let blamed = async {
            tokio::select! { () = a => {}, () = b => {} }
        };
        assert!(timeout(30 * SECOND, blamed).await.is_err(), "{delay} ms, loss {loss}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_connection_migrates_too() {
    for opener in [0, 1] {
        let pair = Pair::new(&lan()).await;
        let mut stream = pair.stream(opener).await;
        pair.nodes[0].transport.renew(&pair.world.ca.identity(&["127.0.0.1"]).unwrap()).unwrap();
        until("a new connection", || pair.connections() == [2, 2]).await;
        sleep(SECOND).await;
        pair.partition(true);
        sleep(5 * SECOND).await;
        pair.partition(false);
        echo(&mut stream).await;
        for _ in 0..3 {
            pair.drop_flows(&pair.flows(&[0, 1]), true);
            assert!(echo(&mut stream).await < 2 * SECOND);
        }
        assert_eq!(pair.connections(), [2, 2]);
    }
}

/// As when one of several parallel routes has failed.
#[tokio::test(start_paused = true)]
async fn a_spare_port_may_be_dropped_too() {
    for sender in [0, 1] {
        let pair = Pair::new(&lan()).await;
        let mut stream = pair.stream(sender).await;
        sleep(SECOND / 10).await;
        pair.drop_flows(&pair.flows(&[0, 1]), true);
        let (dialler, acceptor) = (pair.address(0), pair.address(1));
        pair.network().record();
        let next_spare = async {
            // The latest flow will not do, because the acceptor may have dialled meanwhile.
            let is_spare = |(from, to)| to == acceptor.port() && from != dialler.port();
            let spare = loop {
                match pair.network().trace().iter().find(|packet| is_spare(packet.ports)) {
                    Some(packet) => break SocketAddr::new(dialler.ip(), packet.ports.0),
                    None => sleep(SECOND / 1000).await,
                }
            };
            pair.drop_flows(&[(spare, acceptor), (acceptor, spare)], true);
        };
        let (took, ()) = tokio::join!(echo(&mut stream), next_spare);
        assert!(took < 2 * SECOND, "sender {sender}: {took:?}");
        assert_eq!(pair.connections(), [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_goodbye_gets_past_a_dropped_flow() {
    let pair = Pair::new(&lan()).await;
    pair.drop_flows(&pair.flows(&[0, 1]), true);
    let report = pair.nodes[0].transport.shutdown(15 * SECOND).await;
    assert!(report.took < 2 * SECOND, "{report:?}");
    assert_eq!(pair.peers[1].stats().last_error, Some(AssociationError::Goodbye));
}

/// The acceptor may send one packet to a port that it has not validated, and data can leave no room for an ACK in that.
#[tokio::test(start_paused = true)]
async fn a_connection_migrates_while_the_acceptor_has_data() {
    for (size, after) in
        [20_000, 75_000].into_iter().flat_map(|size| (0..12).map(move |n| (size, n * SECOND / 20)))
    {
        let pair = Pair::new(&Pipe::default()).await;
        pair.nodes[0].transport.on_call_bytes("sink", async |_, _| Ok::<_, String>([])).unwrap();
        pair.drop_flows(&pair.flows(&[1]), true);
        let small = pair.peers[0].call::<u8>("echo", &7_u8);
        let large = async {
            sleep(after).await;
            pair.peers[1].call_bytes("sink", vec![0; size]).await
        };
        let begin = Instant::now();
        let (small, large) = tokio::join!(async { (small.await, begin.elapsed()) }, large);
        assert!(small.0.is_ok() && large.is_ok(), "{size} B after {after:?}: {small:?}");
        assert!(small.1 < SECOND * 3 / 4, "{size} B after {after:?}: {small:?}");
    }
}

/// The peer's stateless resets do not match with another key, and the node cannot open a spare port.
#[tokio::test(start_paused = true)]
async fn a_restart_is_found_without_file_descriptors() {
    for dials in [true, false] {
        let world = ProbedCluster::new();
        let socket = world.simulation.network().socket(([127, 0, 0, 1], 999).into());
        let identity = || world.ca.identity(&["127.0.0.1"]).unwrap();
        let config = || Config::builder("isolation");
        let node = ClusterTransport::bind_socket_with_spares(
            config().build().unwrap(),
            &identity(),
            CustomSocket { socket, seed: None },
            || Err(std::io::Error::other("too many open files")),
        );
        let (node, old) = (node.unwrap(), world.simulation.bind(config(), &identity()));
        let peer = node.peer(old.address()).unwrap();
        if dials { peer.clone() } else { old.peer(node.address()).unwrap() }
            .connect()
            .await
            .unwrap();
        sleep(SECOND).await;
        // It takes the old one's socket, so that says no goodbye.
        let new = world.simulation.bind_at(1, config(), &identity());
        new.on_tell(async |_| {}).unwrap();
        let begin = Instant::now();
        peer.tell(RemoteTell::new("/user/a", "m", [])).unwrap();
        until("the new process", || peer.stats().associations == 2).await;
        assert!(begin.elapsed() < SECOND, "dials: {dials}, {:?}", begin.elapsed());
    }
}

/// As at an overloaded node, whose socket drops most packets.
#[tokio::test(start_paused = true)]
async fn heavy_loss_replaces_nothing() {
    let pair = Pair::new(&Pipe::default()).await;
    for episode in 0..40 {
        let lose = |loss| pair.network().change(pair.pipes[episode % 2], |pipe| pipe.loss = loss);
        lose(0.9);
        pair.peers.iter().for_each(|peer| drop(tokio::spawn(peer.call::<u8>("echo", &1_u8))));
        sleep(7 * SECOND).await;
        lose(0.0);
        sleep(3 * SECOND).await;
    }
    assert_eq!(pair.connections(), [1, 1]);
}

/// The queue still delivers to the dialler when the acceptor runs into the silence. So the dialler must not wait for two RTTs.
#[tokio::test(start_paused = true)]
async fn connection_behind_a_long_queue_migrates() {
    let pipe = Pipe { rate: Some(500_000.0), queue: 1_000_000, ..narrow() };
    let pair = Pair::with(ProbedCluster::new(), &pipe, Congestion::Cubic).await;
    let _load = keep_full(&pair.peers[1], &targets(&pair.peers[1]), 1000);
    let _probes = keep_calling(&pair.peers[0]);
    sleep(4 * SECOND).await;
    assert!(link(&pair.peers[0]).rtt > SECOND);
    pair.drop_flows(&pair.flows(&[0, 1]), true);
    sleep(10 * SECOND).await;
    assert_eq!(pair.connections(), [1, 1]);
}

/// A link that delivers in bursts, as Wi-Fi does, has many silences. None of them is a fault.
#[tokio::test(start_paused = true)]
async fn bursts_cause_few_discards() {
    let pipe = Pipe { bursts: Some([SECOND / 50, SECOND * 2 / 5]), ..narrow() };
    for seed in 1..=10 {
        let pair = Pair::with(ProbedCluster::with_seed(seed), &pipe, Congestion::LowDelay).await;
        let _load = keep_full(&pair.peers[1], &targets(&pair.peers[1]), 1000);
        let _probes = keep_calling(&pair.peers[0]);
        sleep(30 * SECOND).await;
        let made = link(&pair.peers[1]).sent_packets;
        let left = pair.network().counts(pair.pipes[1]).packets;
        assert!(
            left > 5000 && made < left * 5 / 4,
            "seed {seed}: {left} of {made} packets have left"
        );
    }
}

/// A pause inflates the RTT, and so the timeout of QUIC's own probes.
#[tokio::test(start_paused = true)]
async fn a_brief_outage_right_after_a_pause_raises_no_alarm() {
    for (caller, tenths, later) in (0..2)
        .flat_map(|caller| [3, 6, 10, 30].map(|tenths| (caller, tenths)))
        .flat_map(|(caller, tenths)| [10, 130, 500].map(|later| (caller, tenths, later)))
    {
        let pair = Pair::new(&lan()).await;
        let mut stream = pair.stream(caller).await;
        sleep(SECOND / 10).await;
        pair.network().pause(pair.address(1 - caller), tenths * SECOND / 10);
        // The paused node's socket overflows, so that it acknowledges only old packets.
        let overflow = async {
            sleep(SECOND / 20).await;
            pair.cut_for((tenths - 1) * SECOND / 10).await;
        };
        tokio::join!(echo(&mut stream), overflow);
        sleep(Duration::from_millis(later)).await;
        let mut events = pair.nodes[caller].transport.events();
        let ((), took) = tokio::join!(pair.cut_for(SECOND / 5), echo(&mut stream));
        assert!(took < SECOND * 2 / 5, "{took:?}: caller {caller}, {tenths} tenths, {later} ms");
        while let Ok(Some(event)) = timeout(SECOND, events.recv()).await {
            assert!(!matches!(event, Event::PeerUnreachable { .. }), "{event:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn false_alarms_about_many_peers_space_the_next_dials() {
    let world = ProbedCluster::new();
    let new_node = || world.node(|config| config, Arc::new(Nowhere));
    let node = new_node();
    let others = [(); 50].map(|()| new_node());
    let mut calls = JoinSet::new();
    for other in &others {
        other.transport.on_call("hang", |_, (): ()| pending::<()>()).unwrap();
        world.join(&node, other, &lan());
        let peer = node.connect(other).await;
        calls.spawn(async move { peer.call::<()>("hang", &()).within(60 * SECOND).await });
    }
    let network = world.simulation.network();
    let dialled_during_pause = async |millis| {
        let pause = Duration::from_millis(millis);
        network.record();
        for other in &others {
            network.pause(([127, 0, 0, 1], other.address().port()).into(), pause);
        }
        sleep(pause - SECOND / 10).await;
        // QUIC pads the first packet of a handshake to 1200 bytes. Probes are small.
        let initials = network.trace().into_iter().filter(|packet| packet.len >= 1200);
        initials.map(|packet| packet.ports.1).collect::<HashSet<_>>().len()
    };
    sleep(5 * SECOND).await;
    assert_eq!(dialled_during_pause(1500).await, 50);
    sleep(SECOND).await;
    let dialled = dialled_during_pause(1500).await;
    assert!((1..=8).contains(&dialled), "{dialled} dials soon after the false alarms");
    sleep(SECOND / 2).await;
    assert_eq!(dialled_during_pause(2900).await, 50, "no long silence waits for its dial");
    sleep(10 * SECOND).await;
    assert_eq!(dialled_during_pause(1500).await, 50, "the false alarms are forgotten");
}

/// Spaced dials must not weaken the guarantee, although there are too many for each to get a turn.
#[tokio::test(start_paused = true)]
async fn calls_on_lost_connections_fail_soon_after_false_alarms_too() {
    // The failure detector ticks, so the moment of the fault matters.
    for millis in (0..500).step_by(170) {
        let took = time_to_fail_calls(Duration::from_millis(millis)).await;
        assert!(took < 3 * SECOND, "{took:?}, with a delay of {millis} ms");
    }
}

/// 50 peers restart with new keys, which only a dial can find out. They do so half a second and this `delay` after a false alarm.
async fn time_to_fail_calls(delay: Duration) -> Duration {
    let world = ProbedCluster::new();
    let new_node = || world.node(|config| config, Arc::new(Nowhere));
    let node = new_node();
    let others = [(); 50].map(|()| new_node());
    let mut calls = JoinSet::new();
    for other in &others {
        other.transport.on_call("hang", |_, (): ()| pending::<()>()).unwrap();
        world.join(&node, other, &lan());
        calls.spawn(node.connect(other).await.call::<()>("hang", &()).within(60 * SECOND));
    }
    let network = world.simulation.network();
    let address = |node: &ProbedNode| SocketAddr::from(([127, 0, 0, 1], node.address().port()));
    sleep(5 * SECOND).await;
    network.pause(address(&others[0]), 3 * SECOND / 2);
    sleep(2 * SECOND + delay).await;
    let restart = |n| {
        let identity = world.ca.identity(&["127.0.0.1"]).unwrap();
        world.simulation.bind_at(n, Config::builder("isolation"), &identity)
    };
    let _restarted = Vec::from_iter((2..).take(others.len()).map(restart));
    let begin = Instant::now();
    for result in calls.join_all().await {
        assert!(matches!(result, Err(CallError::ConnectionLost(_))), "{result:?}");
    }
    begin.elapsed()
}

#[tokio::test(start_paused = true)]
async fn only_another_ip_address_restarts_the_acceptors_controller() {
    for (host, restarts) in [(1, false), (2, true)] {
        let pair = Pair::new(&Pipe { delay: SECOND / 10, ..narrow() }).await;
        let _load = keep_full(&pair.peers[1], &targets(&pair.peers[1]), 1000);
        let _probes = keep_calling(&pair.peers[0]);
        sleep(8 * SECOND).await;
        let before = link(&pair.peers[1]).congestion_window;
        let moved = ([127, 0, 0, host], 20_000).into();
        pair.network().rebind(pair.address(0), moved, true);
        let mut least = before;
        for _ in 0..200 {
            sleep(SECOND / 200).await;
            least = least.min(link(&pair.peers[1]).congestion_window);
        }
        assert_eq!(pair.peers[1].connection().unwrap().remote, Some(moved));
        assert_eq!(least < before / 4, restarts, "the window went from {before} to {least}");
    }
}

fn link(peer: &Peer) -> LinkStats {
    peer.stats().link.unwrap()
}

/// Keeps packets of this node in flight until it is dropped.
fn keep_calling(peer: &Peer) -> JoinSet<()> {
    let peer = peer.clone();
    JoinSet::from_iter([async move {
        loop {
            let _ = timeout(SECOND / 10, peer.call::<()>("hang", &())).await;
        }
    }])
}
