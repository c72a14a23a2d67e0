//! The victims: small messages from the leader, whose longest delay is measured.

use std::time::Duration;

use cluster_quic::Peer;
use kit::Random;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{MixedCluster, PROBE, exchange, target, tell};

/// The delay that stands for a message that failed, or had not arrived by then.
pub(super) const LOST: Duration = Duration::from_secs(1);

/// Sends one message after the other, with random pauses.
pub(super) struct Probe<'a> {
    cluster: &'a MixedCluster,
    peer: Peer,
    random: Random,
    end: Instant,
}

impl<'a> Probe<'a> {
    pub(super) fn new(
        cluster: &'a MixedCluster,
        to: usize,
        period: Duration,
        random: &mut Random,
    ) -> Self {
        let (peer, random) = (cluster.peer(1, to), Random::new(random.next()));
        Self { cluster, peer, random, end: Instant::now() + period }
    }

    /// The time until gossip is in the inbox.
    pub(super) async fn gossip(self) -> Duration {
        self.longest(async || {
            self.peer.send_gossip(PROBE).unwrap();
            self.cluster.arrivals.gossip_probe.notified().await;
            true
        })
        .await
    }

    /// The time until a tell of 10 bytes reaches its handler, in a lane of its own.
    pub(super) async fn tell(self) -> Duration {
        let target = target(&self.peer, 0);
        self.longest(async || {
            self.peer.tell_when_ready(tell(&target, PROBE, &[0; 10])).await.unwrap();
            self.cluster.arrivals.tell_probe.notified().await;
            true
        })
        .await
    }

    /// The time until a call of 10 bytes has its response.
    pub(super) async fn call(self) -> Duration {
        self.longest(async || exchange(&self.peer, 10, 10).await).await
    }

    /// The time until 10 bytes come back on an open byte stream.
    pub(super) async fn echo(self) -> Duration {
        let Ok(Ok(mut stream)) = timeout(LOST, self.peer.open_stream("echo")).await else {
            return LOST;
        };
        self.longest(async || {
            stream.write_all(&[0; 10]).await.is_ok()
                && stream.read_exact(&mut [0; 10]).await.is_ok()
        })
        .await
    }

    async fn longest(&self, mut deliver: impl AsyncFnMut() -> bool) -> Duration {
        let (mut random, mut longest) = (self.random.clone(), Duration::ZERO);
        while Instant::now() < self.end {
            sleep(random.millis(10, 100)).await;
            let sent = Instant::now();
            if timeout(LOST, deliver()).await != Ok(true) {
                return LOST;
            }
            longest = longest.max(sent.elapsed());
        }
        longest
    }
}

/// The longest time until node 2 responded to a heartbeat. openraft cancels one after its heartbeat interval.
pub(super) fn heartbeat(cluster: &MixedCluster) -> Duration {
    let sent = cluster.raft.lock().unwrap();
    let delays = sent.heartbeats.iter().filter(|(to, _)| *to == 2).map(|(_, delay)| *delay);
    delays.max().unwrap_or(LOST)
}
