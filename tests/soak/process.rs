//! The process of a member on a host. Each line of its standard input is a fault for it to cause, and it shuts
//! down at their end, or when its cluster has removed it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::options::Tcp;
use cluster_quic::{Address, ClusterTransport, Config, DevCa, Runtime};
use kit::site::{DOMAIN, SEED_NAME};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tracing_subscriber::EnvFilter;

use crate::journal::{Clock, Entry, Journal, Life, Seconds};
use crate::member::{Member, config};
use crate::schedule::{Fault, WITH_TCP};

/// The variable that has the [`Setup`].
pub(crate) const SETUP: &str = "SOAK_SETUP";
/// The line that the process prints once it runs.
pub(crate) const UP: &str = "member is up";

pub(crate) const PORT: u16 = 4400;
/// The member whose transport has a thread of its own.
const ISOLATED: usize = 3;

#[derive(Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) life: Life,
    pub(crate) begin: Seconds,
    pub(crate) journal: PathBuf,
    pub(crate) certs: PathBuf,
}

#[tokio::test]
#[ignore = "started by `on_hosts`"]
async fn member() {
    let Ok(setup) = std::env::var(SETUP) else { return };
    let Setup { life, begin, journal, certs } = serde_json::from_str(&setup).unwrap();
    let journal = Arc::new(Journal::create(&journal, life.incarnation, Clock::System(begin)));
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env());
    log.with_ansi(false).with_writer(std::io::stderr).init();
    let (of_panics, print) = (Arc::clone(&journal), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        of_panics.write(Entry::Wrong(panic.to_string()));
    }));

    let system = match life.lease {
        Some(_) => Some(ActorSystem::create("soak", Default::default()).await.unwrap()),
        None => None,
    };
    let ca = DevCa::load(certs).unwrap().unwrap();
    let identity = || ca.identity(&[format!("*.{DOMAIN}")]).unwrap();
    let host = |member: usize| format!("n{member}.{DOMAIN}");
    let config = config(life).bind(([0, 0, 0, 0], PORT).into()).advertise_host(host(life.member));
    let config = config.tcp(if WITH_TCP.contains(&life.member) { Tcp::Fallback } else { Tcp::Off });
    let config =
        config.runtime(if life.member == ISOLATED { Runtime::Isolated } else { Runtime::Current });
    let node = ClusterTransport::bind(config.build().unwrap(), &identity()).unwrap();
    let addresses = std::array::from_fn(|n| Address::new("soak", host(n), PORT).unwrap());
    let seeds = [format!("{SEED_NAME}:{PORT}")];
    let mut member =
        Member::start(life, node, addresses, &seeds, system.as_ref(), Arc::clone(&journal));
    tokio::spawn(record_stalls(journal));
    println!("{UP}");

    let (sender, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| sender.send(line)));
    loop {
        let line = tokio::select! {
            biased;
            () = member.removed() => None,
            line = lines.recv() => line,
        };
        let Some(line) = line else { break };
        match serde_json::from_str(&line.unwrap()).unwrap() {
            Fault::Renewal(_) => {
                member.node.renew(&identity()).unwrap();
            }
            fault => {
                let config = Config::builder("soak").bind(([0, 0, 0, 0], 0).into());
                let (config, identity) =
                    (config.advertise_host(host(life.member)).build().unwrap(), identity());
                member.cause(fault, move |_| {
                    ClusterTransport::bind(config.clone(), &identity).unwrap()
                });
            }
        }
    }
    member.shut_down().await;
}

/// Records how long the runtime's only thread has waited for a core, or was stopped. Its own work does not count.
async fn record_stalls(journal: Arc<Journal>) {
    const TICK: Duration = Duration::from_millis(50);
    let schedstat = File::open("/proc/thread-self/schedstat").ok();
    // The time, the CPU time, and the time in the run queue.
    let read = || {
        let mut text = [0; 64];
        let len = schedstat.as_ref().map_or(0, |file| file.read_at(&mut text, 0).unwrap());
        let mut fields = str::from_utf8(&text[..len]).unwrap().split_whitespace();
        let mut next = || fields.next().map_or(0.0, |nanos| nanos.parse::<f64>().unwrap() / 1e9);
        [journal.now(), next(), next()]
    };
    let mut before = read();
    loop {
        tokio::time::sleep(TICK).await;
        let now = read();
        let [passed, ran, queued] = std::array::from_fn(|n| now[n] - before[n]);
        let stalled = queued.max(passed - TICK.as_secs_f64() - ran);
        if stalled > 0.01 {
            journal.write(Entry::Stalled(stalled));
        }
        before = now;
    }
}
