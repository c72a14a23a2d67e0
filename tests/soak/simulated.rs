//! The simulated world: all members on one runtime, with real QUIC and TLS over a network in memory.
//!
//! It has no processes to pause or starve, no socket buffers and no DNS, so addresses never change.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{Address, Config, DevCa, Identity, Runtime};
use tokio::time::Instant;

use crate::MEMBERS;
use crate::journal::{Clock, Journal, Life};
use crate::member::{Member, config};
use crate::runner::{Flow, World};
use crate::schedule::Fault;

const HOST: &str = "127.0.0.1";

pub(crate) struct Simulation {
    members: [Option<Member>; MEMBERS],
    world: cluster_quic::simulation::Simulation,
    /// A pipe for each direction of each pair.
    pipes: Vec<((usize, usize), PipeId)>,
    /// The flows of the latest outage.
    dropped: Vec<Flow>,
    surges: u16,
    ca: DevCa,
    journal: PathBuf,
    begin: Instant,
}

fn socket(member: usize) -> SocketAddr {
    ([127, 0, 0, 1], 1001 + member as u16).into()
}

impl Simulation {
    pub(crate) fn new(seed: u64, journal: &Path) -> Self {
        let world = cluster_quic::simulation::Simulation::shared_with_seed(seed, Pipe::default());
        let pairs = (0..MEMBERS).flat_map(|from| (0..MEMBERS).map(move |to| (from, to)));
        let pipes = pairs.map(|(from, to)| {
            let pipe =
                world.network().pipe(Pipe { rate: Some(125e6), mtu: 8972, ..Pipe::default() });
            world.network().route(socket(from), socket(to), pipe);
            ((from, to), pipe)
        });
        Self {
            members: Default::default(),
            pipes: pipes.collect(),
            dropped: Vec::new(),
            surges: 0,
            world,
            ca: DevCa::new("soak").unwrap(),
            journal: journal.into(),
            begin: Instant::now(),
        }
    }

    fn identity(&self) -> Identity {
        self.ca.identity(&[HOST]).unwrap()
    }

    fn drop_flows(&self, drop: bool) {
        self.dropped.iter().for_each(|flow| self.world.network().drop_flow((*flow).into(), drop));
    }

    fn change_pipes(&self, fault: Fault, change: impl Fn(&mut Pipe)) {
        for (_, pipe) in self.pipes.iter().filter(|(pair, _)| fault.affects(*pair)) {
            self.world.network().change(*pipe, &change);
        }
    }
}

impl World for Simulation {
    /// The workload costs as much CPU time as on hosts, so it is slower here, to get through hours.
    const PACE: u32 = 6;
    const NODES: usize = MEMBERS;

    fn clock(&self) -> Clock {
        Clock::Simulated(self.begin)
    }

    fn supports(&self, fault: Fault) -> bool {
        !matches!(
            fault,
            Fault::Pause(_)
                | Fault::NewIp(_)
                | Fault::BusyCores
                | Fault::DnsOutage
                | Fault::UdpOutage { .. }
        )
    }

    fn start(&mut self, life: Life, _new_ip: bool) {
        let config = config(life).runtime(Runtime::Simulated);
        let node = self.world.bind_at(life.member as u8 + 1, config, &self.identity());
        let addresses =
            std::array::from_fn(|n| Address::new("soak", HOST, socket(n).port()).unwrap());
        let seeds = addresses.each_ref().map(Address::to_string);
        let journal = Arc::new(Journal::create(&self.journal, life.incarnation, self.clock()));
        self.members[life.member] =
            Some(Member::start(life, node, addresses, &seeds, None, journal));
    }

    async fn stop(&mut self, member: usize, kill: bool) {
        let running = self.members[member].take().unwrap();
        if kill {
            running.context.journal.close();
            self.world.network().unplug(socket(member));
        } else {
            running.shut_down().await;
        }
    }

    fn apply(&mut self, fault: Fault, flows: &[Flow]) {
        match fault {
            Fault::Renewal(member) => {
                self.members[member].as_ref().unwrap().node.renew(&self.identity()).unwrap();
            }
            Fault::Loss { percent } => {
                self.change_pipes(fault, |pipe| pipe.loss = percent as f64 / 100.0);
            }
            Fault::Partition(_) => self.change_pipes(fault, |pipe| pipe.cut = true),
            Fault::FlowOutage { .. } => {
                self.dropped = flows.to_vec();
                self.drop_flows(true);
            }
            Fault::Overload { from, .. } | Fault::Clients { from, .. } => {
                let (world, identity) = (self.world.clone(), self.identity());
                self.surges += 1;
                let first_port = 2000 + self.surges % 500 * 100;
                self.members[from].as_mut().unwrap().cause(fault, move |n| {
                    let config =
                        Config::builder("soak").runtime(Runtime::Simulated).build().unwrap();
                    world.bind_to(([127, 0, 0, 1], first_port + n as u16).into(), config, &identity)
                });
            }
            _ => unreachable!("{fault:?}"),
        }
    }

    fn lift(&mut self, fault: Fault) {
        match fault {
            Fault::Loss { .. } => self.change_pipes(fault, |pipe| pipe.loss = 0.0),
            Fault::Partition(_) => self.change_pipes(fault, |pipe| pipe.cut = false),
            Fault::FlowOutage { .. } => self.drop_flows(false),
            _ => {}
        }
    }
}
