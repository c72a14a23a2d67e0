//! Tests many slow flows on one link. tests/isolation/crowd.rs has real connections.

use std::time::{Duration, Instant};

use kit::percentile;

use super::super::{Census, Counted, Report};
use super::controllers::{LossBased, Ours};
use super::links::{download, end, link, model, quiet, share};
use super::model::{Control, End, Model};
use super::ms;
use crate::simulation::unstable::{Jitter, Pipe};

const FLOWS: usize = 60;
const MEGABITS: f64 = 20.0;

fn bottleneck() -> Pipe {
    link(MEGABITS, 10, 250_000)
}

/// The flows of one node, which tell from the first second on, unless `adjust` changes that.
fn crowd(pipe: Pipe, adjust: impl Fn(u64, &mut End)) -> Model {
    let node = Ours::new();
    (0..FLOWS as u64).fold(model(pipe).gossip_every(ms(250)), |model, n| {
        let mut sender = end(node.sibling(), Some(1));
        adjust(n, &mut sender);
        model.connect(sender, quiet())
    })
}

/// The buffer holds 100 ms.
#[track_caller]
fn assert_settled(model: &Model, from: u64, to: u64) {
    let senders = (0..2 * FLOWS).step_by(2);
    let delay = percentile(senders.clone().map(|n| model.ends[n].way(0.9, from, to)), 50.0);
    let shares = senders.map(|n| share(model, n, MEGABITS, from, to));
    let (used, least) = (shares.clone().sum::<f64>(), shares.fold(1.0, f64::min) * FLOWS as f64);
    assert!(delay < ms(45) && used > 0.85 && least > 0.5, "{delay:?}, {used} used, least {least}");
}

#[test]
fn the_queue_stays_short_despite_jitter_and_random_loss() {
    for (jitter, loss) in [(Jitter::None, 0.0), (Jitter::Uniform(ms(4)), 0.02)] {
        assert_settled(&crowd(Pipe { jitter, loss, ..bottleneck() }, |_, _| {}).run(12), 6, 12);
    }
}

#[test]
fn flows_that_connect_behind_the_queue_find_the_empty_link() {
    let model = crowd(bottleneck(), |n, sender| {
        (sender.connects, sender.tells[0].0) = (ms(40 * n), ms(40 * n))
    });
    assert_settled(&model.run(16), 10, 16);
}

#[test]
fn a_crowd_keeps_a_share_beside_tcp_and_empties_the_queue_afterwards() {
    let model = crowd(bottleneck(), |_, _| {}).connect(download(3, 18), quiet()).run(30);
    let tcp = share(&model, 2 * FLOWS, MEGABITS, 4, 18);
    assert!((0.05..0.6).contains(&tcp), "TCP has {tcp}");
    assert_settled(&model, 25, 30);
}

#[test]
fn the_last_flow_takes_the_link() {
    let model = crowd(bottleneck(), |n, sender| {
        sender.tells[0].1 = if n == 0 { Duration::MAX } else { ms(6000) }
    });
    let share = share(&model.run(12), 0, MEGABITS, 10, 12);
    assert!(share > 0.9, "{share}");
}

#[test]
fn a_census_counts_each_congested_connection_once_and_forgets_it() {
    let (now, mut census) = (Instant::now(), Census::default());
    let mut counted: [Counted; 4] = Default::default();
    assert!((0..100).all(|n| !census.report(now, Report::Congested, &mut counted[n % 3])));
    let reports = [
        (0, Report::Queued),
        (0, Report::Congested),
        (1500, Report::Queued),
        (2500, Report::Queued),
    ];
    let found =
        reports.map(|(millis, report)| census.report(now + ms(millis), report, &mut counted[3]));
    assert_eq!(found, [false, true, true, false]);
}

#[test]
fn a_crowd_on_another_link_does_not_slow_a_flow_with_jitter_and_loss() {
    let (uniform, jumps) = (Jitter::Uniform(ms(10)), Jitter::Steps(ms(20), ms(200)));
    for (megabits, jitter, loss) in
        [(20.0, uniform, 0.0), (20.0, uniform, 0.01), (20.0, jumps, 0.0), (2.0, jumps, 0.0)]
    {
        let pipe = Pipe { jitter, loss, ..link(megabits, 40, 300_000) };
        let [alone, beside] = [0, 10].map(|congested_elsewhere| {
            let sender = end(Ours::new().with_congested_siblings(congested_elsewhere), Some(0));
            share(&model(pipe.clone()).connect(sender, quiet()).run(15), 0, megabits, 2, 15)
        });
        assert!(beside > 0.9 * alone, "{beside} instead of {alone}, with {jitter:?} and {loss}");
    }
}

/// One packet takes longer on this link than a crowd's target allows.
#[test]
fn a_crowd_on_another_link_does_not_slow_a_flow_on_a_slow_link() {
    let sender = end(Ours::new().with_congested_siblings(10), Some(1));
    let model = model(link(1.2, 20, 20_000)).gossip_every(ms(1000)).connect(sender, quiet());
    let share = share(&model.run(12), 0, 1.2, 1, 12);
    assert!(share > 0.9, "{share}");
}

/// Gossip's median delay, and the dropped packets, of flows that no node can count.
fn unrelated<C: Control + 'static>(flows: usize, control: fn() -> C) -> (Duration, u64) {
    let add = |model: Model, _| model.connect(end(control(), Some(1)), quiet());
    let model = (0..flows).fold(model(bottleneck()).gossip_every(ms(250)), add).run(25);
    let delays = (0..flows).map(|n| model.ends[2 * n].delay(0.5, 5, 25));
    (percentile(delays, 50.0), model.dropped(0))
}

#[test]
fn unrelated_flows_do_better_than_with_cubic() {
    for flows in [25, 40, 90] {
        let (ours, cubic) = (unrelated(flows, Ours::new), unrelated(flows, LossBased::new));
        assert!(ours.0 < cubic.0 && ours.1 < cubic.1, "{flows} flows: {ours:?} against {cubic:?}");
    }
}
