//! Runs a load: first measures gossip while idle, then sends the tells and measures again.

use std::time::{Duration, Instant, SystemTime};

use atomr_cluster::GossipPdu;
use cluster_quic::observability::{Events, LostReason};
use cluster_quic::raw::Gossip;
use cluster_quic::{Event, Peer};
use tokio::sync::mpsc::Receiver;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep_until, timeout};

use super::meter::Meter;
use super::outcome::Ending;
use super::progress::{Phase, Progress};
use super::{LEAVE, LoadArgs, sender};
use crate::stop::Stop;
use crate::words;

/// How often gossip is measured.
const PROBE: Duration = Duration::from_millis(20);

/// Progress is shown after each so many probes.
const SHOW: u32 = 5;

/// How long to wait for the last answers on the gossip lane.
const SETTLE: Duration = Duration::from_secs(2);

/// The state of a running load.
pub(super) struct Run<'a> {
    pub(super) args: &'a LoadArgs,
    pub(super) peer: &'a Peer,
    pub(super) events: Events,
    pub(super) received: Receiver<Gossip<GossipPdu>>,
    pub(super) meter: Meter,
    pub(super) progress: Progress,
    /// Whether the connection was lost at least once.
    pub(super) cut: bool,
    /// Whether the user wants to end at once, without waiting for anything.
    pub(super) hurry: bool,
}

impl Run<'_> {
    /// Runs both phases. Returns how the run ended, the time from the first tell to the last acknowledgement, and
    /// the length of the idle phase.
    pub(super) async fn all(&mut self, stop: &mut Stop) -> (Ending, Duration, Duration) {
        let begin = Instant::now();
        let ending = self.idle(stop).await;
        let idle = begin.elapsed();
        if ending != Ending::Done {
            return (ending, Duration::ZERO, idle);
        }
        self.settle(stop).await;
        if self.hurry {
            return (Ending::Interrupted, Duration::ZERO, idle);
        }
        let begin = Instant::now();
        self.meter.load_begins(begin);
        let ending = self.load(stop, begin).await;
        let took = begin.elapsed();
        self.settle(stop).await;
        (ending, took, idle)
    }

    async fn idle(&mut self, stop: &mut Stop) -> Ending {
        if self.args.no_gossip {
            return Ending::Done;
        }
        let (begin, mut tick, mut turn) = (Instant::now(), ticks(), 0);
        let end = sleep_until((begin + self.args.idle).into());
        tokio::pin!(end);
        loop {
            tokio::select! {
                () = &mut end => return Ending::Done,
                _ = tick.tick() => {
                    let phase = Phase::Idle { done: begin.elapsed().div_duration_f64(self.args.idle) };
                    self.look(&mut turn, phase, begin);
                }
                Some(gossip) = self.received.recv() => self.meter.heard(gossip),
                Some(event) = self.events.recv() => self.happened(&event),
                _ = stop.wait() => return Ending::Interrupted,
            }
        }
    }

    async fn load(&mut self, stop: &mut Stop, begin: Instant) -> Ending {
        let plan = self.args.plan();
        let (stopping, stopped) = watch::channel(false);
        let mut sending = tokio::spawn(sender::send(self.peer.clone(), plan, stopped));
        let (mut tick, mut turn) = (ticks(), 0);
        let (mut acknowledged, mut progress_at) = (0, begin);
        let mut ends_by: Option<Instant> = None;
        let ending = loop {
            tokio::select! {
                done = &mut sending => break match done {
                    Ok(Ok(())) if ends_by.is_some() => Ending::Interrupted,
                    Ok(Ok(())) => Ending::Done,
                    Ok(Err(reason)) => Ending::Failed(reason),
                    Err(error) => Ending::Failed(error.to_string()),
                },
                _ = tick.tick() => {
                    let tells = self.peer.stats().tells();
                    let now = Instant::now();
                    // While no tell waits, no acknowledgement can be expected.
                    if tells.acknowledged_frames > acknowledged || tells.pending_frames() == 0 {
                        (acknowledged, progress_at) = (tells.acknowledged_frames, now);
                    }
                    // This limit is longer than tells are kept. If the node is away, its tells are reported as
                    // lost before.
                    if now - progress_at > self.args.silence() + self.args.patience + LEAVE {
                        break Ending::Failed(format!(
                            "nothing was acknowledged for {}",
                            crate::figures::span(now - progress_at)
                        ));
                    }
                    if ends_by.is_some_and(|by| now >= by) {
                        break Ending::Interrupted;
                    }
                    let done = plan.done(begin.elapsed(), tells.accepted_frames);
                    self.look(&mut turn, Phase::Load { done, ending: ends_by.is_some() }, begin);
                }
                Some(gossip) = self.received.recv() => self.meter.heard(gossip),
                Some(event) = self.events.recv() => {
                    self.happened(&event);
                    // Further tells would be lost as well.
                    if let Event::TellsLost { reason: LostReason::Expired, .. } = event {
                        break Ending::Failed("the node became unreachable".into());
                    }
                }
                _ = stop.wait() => {
                    if ends_by.is_some() {
                        self.hurry = true;
                        break Ending::Interrupted;
                    }
                    stopping.send_replace(true);
                    ends_by = Some(Instant::now() + LEAVE);
                }
            }
        };
        sending.abort();
        ending
    }

    /// Waits for the last answers, for at most `SETTLE` or until the user wants to end at once.
    async fn settle(&mut self, stop: &mut Stop) {
        if self.hurry {
            return;
        }
        let all = async {
            while self.meter.is_waiting() {
                let Some(gossip) = self.received.recv().await else { return };
                self.meter.heard(gossip);
            }
        };
        tokio::select! {
            _ = timeout(SETTLE, all) => {}
            _ = stop.wait() => self.hurry = true,
        }
    }

    fn look(&mut self, turn: &mut u32, phase: Phase, begin: Instant) {
        if !self.args.no_gossip {
            self.meter.probe();
        }
        if turn.is_multiple_of(SHOW) {
            let stats = self.peer.stats();
            self.progress.show(phase, &stats, &self.meter, self.args.size, begin.elapsed());
        }
        *turn = turn.wrapping_add(1);
    }

    fn happened(&mut self, event: &Event) {
        self.cut |= matches!(event, Event::PeerDown { .. });
        // Report a connection only if it was lost before.
        if matches!(event, Event::PeerUp { .. }) && !self.cut {
            return;
        }
        if let Some((_, text)) = words::describe(event, SystemTime::now()) {
            self.progress.say(&text);
        }
    }
}

fn ticks() -> tokio::time::Interval {
    let mut tick = interval(PROBE);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    tick
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};
    use cluster_quic::raw::gossip_inbox;
    use cluster_quic::{ClusterTransport, Config, InProcessNetwork, RecordingSink};
    use tokio::sync::mpsc::unbounded_channel;

    fn args() -> LoadArgs {
        let command = LoadArgs::augment_args(Command::new("load"));
        let matches = command.get_matches_from(["load", "akka.quic://sys@b:1"]);
        LoadArgs::from_arg_matches(&matches).unwrap()
    }

    /// Runs in simulated time.
    #[tokio::test(start_paused = true)]
    async fn a_signal_ends_the_wait_for_the_last_answers() {
        let network = InProcessNetwork::new();
        let [a, b] = ["a", "b"].map(|host| {
            let config = Config::builder("sys").build().unwrap();
            ClusterTransport::in_process(config, &network, host).unwrap()
        });
        let (inbox, received) = gossip_inbox::<GossipPdu>(16);
        a.start(inbox, RecordingSink::new()).unwrap();
        // This node receives questions but never answers.
        let (inbox, _questions) = gossip_inbox::<GossipPdu>(16);
        b.start(inbox, RecordingSink::new()).unwrap();
        let peer = a.peer(b.address()).unwrap();
        peer.connect().await.unwrap();
        let args = args();
        let mut run = Run {
            args: &args,
            peer: &peer,
            events: a.events(),
            received,
            meter: Meter::new(peer.clone(), a.address().to_string()),
            progress: Progress::new(),
            cut: false,
            hurry: false,
        };
        run.meter.probe();
        assert!(run.meter.is_waiting());
        let (signals, receiver) = unbounded_channel();
        let mut stop = Stop::of(receiver);

        let begin = tokio::time::Instant::now();
        run.settle(&mut stop).await;
        assert!(!run.hurry && begin.elapsed() >= SETTLE);

        let begin = tokio::time::Instant::now();
        signals.send("SIGINT").unwrap();
        run.settle(&mut stop).await;
        assert!(run.hurry && begin.elapsed() < SETTLE);
        // After the signal nothing is waited for.
        run.settle(&mut stop).await;
        assert!(begin.elapsed() < SETTLE);
    }
}
