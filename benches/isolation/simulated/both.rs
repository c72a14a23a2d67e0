//! Tells and gossip in both directions of a link at once, as nodes of a cluster tell each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use cluster_quic::options::Congestion;
use cluster_quic::raw::{RemoteMessageSink, gossip_inbox};
use cluster_quic::{ClusterTransport, DevCa, Peer};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::links::Link;
use super::run::{Bottleneck, GOSSIP, Outcome, Sink, saturate, simulate};
use crate::probe::{self, Probe};

/// The traffic and the times of one run. The first node sends tells from the beginning.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) congestion: Congestion,
    /// When the tells in the other direction begin, if there are any.
    pub(crate) back_from: Option<Duration>,
    /// When the measurement begins, and how long it lasts.
    pub(crate) measured_from: Duration,
    pub(crate) time: Duration,
}

/// One of the two nodes: tells, and is told.
struct End {
    node: ClusterTransport,
    sink: Arc<Sink>,
    delays: mpsc::UnboundedReceiver<probe::Delay>,
}

impl End {
    fn new(world: &Bottleneck, number: u8, congestion: Congestion) -> Result<Self> {
        let node = world.node(number, congestion, 4);
        let (heard, delays) = mpsc::unbounded_channel();
        let sink =
            Arc::new(Sink { bytes: AtomicU64::new(0), epoch: world.epoch, delays: heard.clone() });
        let (inbox, gossip) = gossip_inbox::<Probe>(1024);
        node.start(inbox, Arc::clone(&sink) as Arc<dyn RemoteMessageSink>)?;
        tokio::spawn(probe::receive(gossip, world.epoch, heard));
        Ok(Self { node, sink, delays })
    }

    async fn peer(&self, other: &Self) -> Result<Peer> {
        let peer = self.node.peer(other.node.address())?;
        timeout(Duration::from_secs(30), peer.connect()).await??;
        Ok(peer)
    }

    /// Returns the delays of the gossip, and which part of `capacity` was used: the bytes that the link could carry. Gossip
    /// counts too, because it takes a tenth of a slow link.
    fn outcome(&mut self, before: u64, capacity: f64) -> Outcome {
        let mut delays = Vec::new();
        while let Ok(delay) = self.delays.try_recv() {
            delays.push(delay);
        }
        let tells = self.sink.bytes.load(Ordering::Relaxed) - before;
        let share = (tells as f64 + (delays.len() * probe::PAYLOAD) as f64) / capacity;
        Outcome { delays, share }
    }
}

/// Gossip in both directions, beside tells that saturate them. Returns what each direction saw.
pub(crate) fn both(ca: &DevCa, link: &Link, plan: Plan) -> Result<[Outcome; 2]> {
    let Plan { congestion, back_from, measured_from, time } = plan;
    simulate(async || {
        let world = Bottleneck::new(link, ca)?;
        let mut ends = [End::new(&world, 1, congestion)?, End::new(&world, 2, congestion)?];
        let peers = [ends[0].peer(&ends[1]).await?, ends[1].peer(&ends[0]).await?];
        let mut tasks = JoinSet::new();
        for peer in &peers {
            let peer = peer.clone();
            let send = move |probe: &Probe| drop(peer.send_gossip(probe));
            tasks.spawn(probe::gossip(send, GOSSIP, world.epoch));
        }
        let [first, second] = peers;
        tasks.spawn(saturate(first));
        if let Some(from) = back_from {
            tasks.spawn(async move {
                sleep(from).await;
                saturate(second).await;
            });
        }
        sleep(measured_from).await;
        for end in &mut ends {
            while end.delays.try_recv().is_ok() {}
        }
        let before = [0, 1].map(|n| ends[n].sink.bytes.load(Ordering::Relaxed));
        sleep(time).await;
        let capacity = link.bytes_per_second() * time.as_secs_f64();
        // The first direction's gossip arrives at the second node.
        let there = ends[1].outcome(before[1], capacity);
        let back = ends[0].outcome(before[0], capacity * link.back);
        Ok([there, back])
    })
}
