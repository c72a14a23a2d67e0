//! Measures how long gossip takes.

use std::fmt;
use std::time::Duration;

use cluster_quic::Peer;
use cluster_quic::raw::RemoteTellRef;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep_until};

use crate::cluster::{Probe, ProbedNode, tell};

/// The size of the messages, the time between them, and their number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Probes {
    pub(crate) size: usize,
    pub(crate) every: Duration,
    pub(crate) count: usize,
}

/// Messages as small as those of a small cluster, every 20 ms for two seconds.
pub(crate) const SMALL: Probes = Probes { size: 200, every: Duration::from_millis(20), count: 100 };

/// How long to wait for missing messages after the last one was sent.
const PATIENCE: Duration = Duration::from_secs(3);

pub(crate) struct Delays {
    sorted: Vec<Duration>,
    missing: usize,
}

impl Delays {
    /// Sends gossip to `peer`, and receives it at `node`.
    pub(crate) async fn of(probes: Probes, peer: &Peer, node: &mut ProbedNode) -> Self {
        let send = |number| peer.send_gossip(&Probe::new(number, probes.size)).unwrap();
        let inbox = &mut node.gossip;
        Self::measure(probes, send, async || inbox.recv().await.map(|g| g.message.number)).await
    }

    /// Sends tells to `target`. `sink` gets the numbers of those that arrive.
    pub(crate) async fn of_tells(
        probes: Probes,
        peer: &Peer,
        target: &str,
        sink: &mut mpsc::UnboundedReceiver<usize>,
    ) -> Self {
        let send = |number: usize| {
            let payload = &number.to_le_bytes();
            let tell = RemoteTellRef { manifest: "probe", ..tell(target, payload) };
            // If the lane is full, this tell counts as missing.
            let _ = peer.tell(tell);
        };
        Self::measure(probes, send, async || sink.recv().await).await
    }

    /// Sends the messages and measures their delays. The delay of a missing message is the time until the end.
    async fn measure(
        probes: Probes,
        send: impl Fn(usize),
        mut receive: impl AsyncFnMut() -> Option<usize>,
    ) -> Self {
        let mut sent = Vec::new();
        let mut took = vec![None; probes.count];
        let mut tick = interval(probes.every);
        let end = Instant::now() + probes.every * probes.count as u32 + PATIENCE;
        while took.iter().any(Option::is_none) {
            tokio::select! {
                biased;
                Some(number) = receive() => took[number] = Some(Instant::now() - sent[number]),
                _ = tick.tick(), if sent.len() < probes.count => {
                    send(sent.len());
                    sent.push(Instant::now());
                }
                () = sleep_until(end) => break,
            }
        }
        let missing = took.iter().filter(|took| took.is_none()).count();
        let mut sorted: Vec<_> =
            sent.into_iter().zip(took).map(|(sent, took)| took.unwrap_or(end - sent)).collect();
        sorted.sort();
        Self { sorted, missing }
    }

    pub(crate) fn median(&self) -> Duration {
        self.sorted[self.sorted.len() / 2]
    }

    pub(crate) fn max(&self) -> Duration {
        self.sorted[self.sorted.len() - 1]
    }

    #[track_caller]
    pub(crate) fn within(&self, median: u64, max: u64) {
        let within = |took: Duration, limit| took <= Duration::from_millis(limit);
        assert!(
            within(self.median(), median) && within(self.max(), max),
            "gossip took {self}; {median} ms are allowed in the middle, {max} ms at most"
        );
        println!("gossip took {self}");
    }
}

impl fmt::Display for Delays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sorted, missing } = self;
        let (median, max) = (self.median(), self.max());
        write!(f, "{median:?} in the middle of {}, {max:?} at most", sorted.len())?;
        if *missing > 0 {
            write!(f, ", {missing} of them were still waited for")?;
        }
        Ok(())
    }
}
