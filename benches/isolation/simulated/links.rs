//! The simulated links, and what gossip's delay and the tells' part of the link are to be.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_quic::simulation::unstable::{Jitter, Pipe, Trace};

/// Bytes in a second.
pub(crate) const MEGABIT: f64 = 125_000.0;

pub(crate) struct Link {
    pub(crate) name: String,
    /// The way there. The way back is the same, but for its rate.
    pub(crate) pipe: Pipe,
    /// The rate back, as a part of the rate there.
    pub(crate) back: f64,
    /// Whether the rate drops to a tenth for the middle third of the time.
    pub(crate) drops: bool,
    /// The tells' part of the link is to be at least this.
    pub(crate) least_share: f64,
    /// Whether the targets are expected to hold. If not, the link is among the known limits in `docs/congestion.md`.
    pub(crate) judged: bool,
    pub(crate) seed: u64,
}

impl Link {
    pub(crate) fn of(name: &str, pipe: Pipe) -> Self {
        Self {
            name: name.into(),
            pipe,
            back: 1.0,
            drops: false,
            least_share: 0.9,
            judged: true,
            seed: 7,
        }
    }

    fn new(name: &str, megabits: u32, rtt_ms: u64, queue: u64) -> Self {
        let rate = Some(f64::from(megabits) * MEGABIT);
        Self::of(name, Pipe { rate, delay: ms(rtt_ms) / 2, queue, ..Pipe::default() })
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// A link with the capacity that a file says, in mahimahi's format, and 20 ms each way.
    pub(crate) fn measured(path: &Path) -> Result<Self> {
        // Cargo runs a benchmark in benches/, and paths are given from the root of the checkout.
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let text = std::fs::read_to_string(root.join(path))?;
        let trace = Trace::parse(&text).context("no list of milliseconds")?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Ok(Self::new(&name, 0, 40, 2_000_000).with(|link| {
            link.pipe.rate = Some(trace.capacity(Duration::from_secs(60)) / 60.0);
            link.pipe.trace = Some(trace);
        }))
    }

    /// The rate of the way there.
    pub(crate) fn bytes_per_second(&self) -> f64 {
        self.pipe.policer.map(|(rate, _)| rate).or(self.pipe.rate).unwrap_or_default()
    }

    pub(crate) fn rtt(&self) -> Duration {
        self.pipe.delay * 2
    }

    /// The two directions.
    pub(crate) fn pipes(&self) -> [Pipe; 2] {
        let rate = self.pipe.rate.map(|rate| rate * self.back);
        [self.pipe.clone(), Pipe { rate, trace: None, ..self.pipe.clone() }]
    }

    /// Bytes that the link can carry there from one time to another.
    pub(crate) fn capacity(&self, from: Duration, to: Duration) -> f64 {
        match &self.pipe.trace {
            Some(trace) => trace.capacity(to) - trace.capacity(from),
            None => self.bytes_per_second() * (to - from).as_secs_f64(),
        }
    }

    /// Parts of the time, each with what of the rate there is.
    pub(crate) fn phases(&self, time: Duration) -> Vec<(Duration, f64)> {
        match self.drops {
            true => vec![(time / 3, 1.0), (time / 3, 0.1), (time / 3, 1.0)],
            false => vec![(time, 1.0)],
        }
    }

    /// The longest that a packet takes over the empty link.
    pub(crate) fn own_delay(&self) -> Duration {
        let Pipe { delay, jitter, bursts, .. } = self.pipe;
        delay + jitter.most() + bursts.map_or(Duration::ZERO, |[_, most]| most)
    }

    /// The limit for gossip's p99: the link's own delay, and 10 ms, or two round trips
    /// where packets are lost.
    pub(crate) fn allowed(&self) -> Duration {
        let loses = self.pipe.loss > 0.0 || self.pipe.policer.is_some();
        self.own_delay() + if loses { self.rtt() * 2 } else { ms(10) }
    }

    /// What the tells' part of each direction is to be.
    pub(crate) fn least_share_both_ways(&self) -> f64 {
        self.least_share.min(0.85)
    }
}

/// Whether gossip's delay has a target at this rate. Below 10 Mbit/s, a few packets take 10 ms by themselves.
pub(crate) fn has_delay_target(bytes_per_second: f64) -> bool {
    bytes_per_second >= 10.0 * MEGABIT
}

pub(crate) fn links() -> Vec<Link> {
    let late =
        |name, jitter| Link::new(name, 100, 20, 1_250_000).with(|link| link.pipe.jitter = jitter);
    vec![
        Link::new("10Mbit-20ms", 10, 20, 1_000_000),
        Link::new("10Mbit-20ms-loss1%", 10, 20, 1_000_000).with(|link| link.pipe.loss = 0.01),
        Link::new("16Mbit-20ms", 16, 20, 4_000_000),
        Link::new("100Mbit-10ms", 100, 10, 2_500_000),
        Link::new("1Gbit-2ms", 1000, 2, 2_000_000),
        Link::new("1Gbit-40ms", 1000, 40, 5_000_000),
        Link::new("1Gbit-40ms-loss0.1%", 1000, 40, 5_000_000)
            .with(|link| (link.pipe.loss, link.least_share) = (0.001, 0.75)),
        Link::new("1Gbit-100ms", 1000, 100, 5_000_000).with(|link| link.judged = false),
        Link::new("100Mbit-10ms-drops", 100, 10, 2_500_000).with(|link| link.drops = true),
        late("100Mbit-20ms-late1ms", Jitter::Uniform(ms(1))),
        late("100Mbit-20ms-late2ms", Jitter::Uniform(ms(2))),
        late("100Mbit-20ms-unordered", Jitter::Uniform(ms(2)))
            .with(|link| link.pipe.in_order = false),
        late("100Mbit-20ms-heavy-tail", Jitter::Heavy(ms(1) / 10)),
        Link::new("200Mbit-1ms-bursts", 200, 1, 1_250_000)
            .with(|link| link.pipe.bursts = Some([ms(1) / 5, ms(3)])),
        Link::new("50Mbit-20ms-overtaken", 50, 20, 1_250_000)
            .with(|link| link.pipe.overtakes = 0.003),
        Link::new("20Mbit-30ms-back1Mbit", 20, 30, 500_000).with(|link| link.back = 0.05),
        Link::new("50Mbit-30ms-back10Mbit", 50, 30, 1_250_000).with(|link| link.back = 0.2),
        Link::new("20Mbit-20ms-policed", 100, 20, 1_250_000).with(|link| {
            (link.pipe.policer, link.judged) = (Some((20.0 * MEGABIT, 100_000.0)), false)
        }),
        Link::new("30Mbit-10ms-jumps55ms", 30, 10, 750_000)
            .with(|link| (link.pipe.jitter, link.judged) = (Jitter::Steps(ms(55), ms(100)), false)),
    ]
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}
