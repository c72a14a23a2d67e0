//! Small tells while a target of the same node gets 16 MiB tells: how long they take, in the bulk's
//! lane and in another.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_quic::raw::{MAX_FRAME, RemoteMessageSink, RemoteTellRef, gossip_inbox};
use cluster_quic::{Address, ClusterTransport, Config, DevCa, Peer};
use harness::target_path;
use tokio::time::{MissedTickBehavior, interval};

/// How often a small tell is sent.
const PROBE: Duration = Duration::from_millis(2);

/// The one-way delays of the small tells, in seconds, in order of size.
pub(crate) struct Delays {
    /// In another lane than the bulk's; none if there is but one.
    pub(crate) other: Vec<f64>,
    /// In the bulk's lane.
    pub(crate) same: Vec<f64>,
}

/// Notes how old a small tell is, by the target it is for.
struct DelaySink(Mutex<BTreeMap<String, Vec<f64>>>, Instant);

impl RemoteMessageSink for DelaySink {
    fn deliver(&self, _: &Address, tell: RemoteTellRef<'_>) {
        let (Some(sent), 64) = (tell.payload.first_chunk::<8>(), tell.payload.len()) else {
            return;
        };
        let sent = Duration::from_nanos(u64::from_le_bytes(*sent));
        let delay = self.1.elapsed().saturating_sub(sent).as_secs_f64();
        let mut delays = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        delays.entry(tell.target_path.into()).or_default().push(delay);
    }
}

/// Measures for `time`, after a quarter of it.
pub(crate) async fn delays(ca: &DevCa, config: &Config, time: Duration) -> Result<Delays> {
    let identity = ca.identity(&["127.0.0.1"])?;
    let bind = || ClusterTransport::bind(config.clone(), &identity);
    let (from, to) = (bind()?, bind()?);
    let epoch = Instant::now();
    let sink = Arc::new(DelaySink(Mutex::default(), epoch));
    for node in [&from, &to] {
        node.start(gossip_inbox::<()>(1).0, Arc::clone(&sink))?;
    }
    let peer = from.peer(to.address())?;
    let bulk = target_path(0);
    peer.connect().await?;
    // Only the bulk's own target stays in its lane.
    let (same, other) =
        (Some(bulk.clone()), (peer.stats().lanes.len() > 1).then(|| target_path(1)));
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(send_bulk(peer.clone(), bulk));
    tokio::time::sleep(time / 4).await;
    sink.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    for path in [&same, &other].into_iter().flatten() {
        tasks.spawn(probe(peer.clone(), path.clone(), epoch));
    }
    tokio::time::sleep(time).await;
    tasks.shutdown().await;
    let mut delays = std::mem::take(&mut *sink.0.lock().unwrap_or_else(PoisonError::into_inner));
    let mut of = |path: Option<String>| {
        let mut delays = path.and_then(|path| delays.remove(&path)).unwrap_or_default();
        delays.sort_by(f64::total_cmp);
        delays
    };
    Ok(Delays { other: of(other), same: of(same) })
}

async fn send_bulk(peer: Peer, path: String) {
    let payload = vec![0x5a; MAX_FRAME - 1024];
    let tell = || RemoteTellRef {
        target_path: &path,
        manifest: "bulk",
        payload: &payload,
        sender_path: None,
    };
    while peer.tell_when_ready(tell()).await.is_ok() {}
}

async fn probe(peer: Peer, path: String, epoch: Instant) {
    let mut tick = interval(PROBE);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let mut payload = [0; 64];
        payload[..8].copy_from_slice(&(epoch.elapsed().as_nanos() as u64).to_le_bytes());
        let tell = RemoteTellRef {
            target_path: &path,
            manifest: "small",
            payload: &payload,
            sender_path: None,
        };
        if peer.tell_when_ready(tell).await.is_err() {
            return;
        }
    }
}
