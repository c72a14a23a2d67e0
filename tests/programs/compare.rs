//! Runs a program on the model and on the library, and decides whether the library has kept up.

use std::time::Duration;

use kit::seeds::simulate;

use crate::application::{Application, Outcome, Timings};
use crate::grpc::Tonic;
use crate::library::Library;
use crate::model::Model;
use crate::nodes::LINK_BUFFER;
use crate::program::{Probe, Program, Step};
use crate::{KIB, MS, SECOND};

/// The library may take so many times as long as the model, and so many RTTs more.
const FACTOR: f64 = 1.5;
const ROUND_TRIPS: u32 = 3;
/// Each timer that a request passes is rounded up to a millisecond.
const TIMER_SLACK: Duration = Duration::from_millis(5);

/// QUIC's initial congestion window (RFC 9002).
const INITIAL_WINDOW_BYTES: usize = 12 * KIB;
/// The default controller raises its rate at most so often, however short the RTT is.
const MIN_SLOW_START_ROUND: Duration = Duration::from_millis(20);

pub(crate) fn on_library(program: &Program, within: Duration) -> Outcome<Timings> {
    simulate(async || {
        let application = Application::new(program);
        let library = Library::start(&application, within).await;
        application.run(library, 3 * within).await
    })
}

pub(crate) fn on_tonic(program: &Program) -> Outcome<Timings> {
    simulate(async || {
        let application = Application::new(program);
        let tonic = Tonic::new(&application);
        application.run(tonic, 86_400 * SECOND).await
    })
}

/// Returns the library's time as a part of what it may take.
pub(crate) fn check(program: &Program) -> Outcome<f64> {
    let allowance = Allowance::of(program);
    allowance.judge(program, on_library(program, allowance.within())?)
}

/// How long the library may take for a program.
pub(crate) struct Allowance {
    ideal: Timings,
    total: Duration,
}

impl Allowance {
    /// Runs the program on the model, with a runtime of its own.
    pub(crate) fn of(program: &Program) -> Self {
        let ideal = simulate(async || {
            let application = Application::new(program);
            let model = Model::new(&application);
            application.run(model, 86_400 * SECOND).await.expect("the model finishes every program")
        });
        // Each hop of a request, there and back, may be the first use of a connection's direction.
        let hops = program.loads.iter().map(|load| program.chain(load.handler).count()).max();
        let total = allowed(program, ideal.total)
            + 2 * hops.unwrap() as u32 * slow_start(program, usize::MAX);
        Self { ideal, total }
    }

    /// Calls have their default deadline, unless that leaves the model no time to spare.
    pub(crate) fn within(&self) -> Duration {
        self.total.max(10 * SECOND)
    }

    /// Returns the `real` time as a part of what the library may take.
    pub(crate) fn judge(&self, program: &Program, real: Timings) -> Outcome<f64> {
        let Self { ideal, total } = self;
        let mut faults = Vec::new();
        if real.total > *total {
            faults.push(format!(
                "it took {:?}, the model {:?}, allowed {total:?}",
                real.total, ideal.total
            ));
        }
        for ((probe, real), ideal) in program.probes.iter().zip(real.probes).zip(&ideal.probes) {
            let limit = allowed(program, *ideal)
                + 2 * slow_start(program, probe.len)
                + queueing(program, probe);
            if real > limit {
                faults.push(format!(
                    "{probe:?} took {real:?}, the model {ideal:?}, allowed {limit:?}"
                ));
            }
        }
        if faults.is_empty() {
            Ok(real.total.div_duration_f64(*total))
        } else {
            Err(faults.join("; "))
        }
    }
}

fn allowed(program: &Program, ideal: Duration) -> Duration {
    ideal.mul_f64(FACTOR) + ROUND_TRIPS * program.rtt() + TIMER_SLACK
}

/// How long a congestion window takes to grow to so many `bytes`, or to fill the link.
fn slow_start(program: &Program, bytes: usize) -> Duration {
    let Some(link) = program.link() else { return Duration::ZERO };
    let round = link.rtt.max(MIN_SLOW_START_ROUND);
    let window = bytes.min((link.bytes_per_second() as f64 * round.as_secs_f64()) as usize);
    round * window.div_ceil(INITIAL_WINDOW_BYTES).next_power_of_two().ilog2()
}

/// How long a probe may wait outside the transport. The model's probes may miss these queues by chance.
fn queueing(program: &Program, probe: &Probe) -> Duration {
    let mut wait = MS(0);
    if probe.from != program.bystander() && program.link().is_some() {
        // A full queue in each direction, which may also drop the packet once.
        wait += 4 * LINK_BUFFER;
    } else if let Some(link) = program.link().filter(|_| program.settings.cubic) {
        // Cubic puts the bystander's own larger probes into the link's queue at once, and no packet can overtake them there.
        let own = program.probes.iter().filter(|own| own.from == probe.from && own.len > probe.len);
        let bytes: usize = own.map(|own| own.len).sum();
        let transmission = Duration::from_secs_f64(bytes as f64 / link.bytes_per_second() as f64);
        wait += transmission.min(LINK_BUFFER);
    }
    for step in &program.handlers[probe.handler].steps {
        if let Step::HoldPermit(duration) = step {
            let holders: usize = program.loads.iter().map(|load| load.concurrency()).sum();
            wait += *duration * (holders + program.probes.len()).div_ceil(program.permits) as u32;
        }
    }
    wait
}
