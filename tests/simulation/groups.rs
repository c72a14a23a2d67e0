//! Calls to groups. `targets`, `choice` and `quorums` have members under load and faults, and the other modules have single calls.
//!
//! # Results
//!
//! These are from five members with handlers of 10 to 30 ms, over several seeds.
//!
//! | situation | result |
//! |---|---|
//! | all members restart in turn, under load | no call fails, and none is handled twice |
//! | one member is killed, at 500 calls a second | all idempotent calls succeed, the slowest in 0.8 s; of the calls that are not idempotent, the few that were sent to that member fail |
//! | one member is ten times as slow, hangs, or fails every call at once | it gets at most 2 % of the calls, and with hedging p99 is at most 1.6 times that of a healthy group |
//! | two of three, or two of five members hang or fail every call | at most 2.5 % of the calls fail |
//! | one of three members fails every upload or feed at once | it gets 3 % of them |
//! | the load is three times what handlers of 100 ms can do | goodput is 99 % of the capacity, and retries add 6 % with one client, and at most a fifth with 100 |
//!
//! `cargo test --all-features --test simulation groups:: -- --nocapture` prints them.

mod any;
mod choice;
mod gathering;
mod members;
mod quorums;
mod targets;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::group::Group;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::status::Status;
use cluster_quic::{Address, CallError, ClusterTransport, Config, Method, MethodError};
use tokio::time::sleep;

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

/// Takes an id, and returns the number of the member.
const WORK: Method<u64, usize, Status> = Method::new("work");

/// A client, and members that serve nothing yet.
struct Cluster {
    simulation: Simulation,
    client: ClusterTransport,
    members: Vec<ClusterTransport>,
    group: Group,
    /// The id and the member of each request whose handler has begun.
    handled: Arc<Mutex<Vec<(u64, usize)>>>,
}

impl Cluster {
    fn new(seed: u64, size: usize) -> Self {
        let simulation = Simulation::new(seed, Link::new().delay(MS(1)));
        let client = start(&simulation, "client");
        let members: Vec<_> = (0..size).map(|n| start(&simulation, &format!("n{n}"))).collect();
        let group = Group::new(&client, members.iter().map(ClusterTransport::address));
        Self { simulation, client, members, group, handled: Arc::default() }
    }

    /// Member `n` takes as long as `work` says, and then succeeds or fails as it says.
    fn serve(
        &self,
        n: usize,
        method: Method<u64, usize, Status>,
        work: impl Fn(u64) -> (Duration, Result<(), Status>) + Send + Sync + 'static,
    ) {
        let handled = Arc::clone(&self.handled);
        let handler = move |_, id| {
            handled.lock().unwrap().push((id, n));
            let (takes, result) = work(id);
            async move {
                sleep(takes).await;
                result.map(|()| n)
            }
        };
        self.members[n].remove_handler(method);
        method.serve(&self.members[n], handler).unwrap();
    }

    /// All members succeed after `takes`, and are connected.
    async fn serve_all(&self, takes: Duration) {
        for (n, member) in self.members.iter().enumerate() {
            self.serve(n, WORK, move |_| (takes, Ok(())));
            self.client.peer(member.address()).unwrap().connect().await.unwrap();
        }
    }

    fn address(&self, n: usize) -> &Address {
        self.members[n].address()
    }

    /// The members that have begun to handle the request.
    fn handlers_of(&self, id: u64) -> Vec<usize> {
        self.handled.lock().unwrap().iter().filter(|(other, _)| *other == id).map(|h| h.1).collect()
    }
}

fn start(simulation: &Simulation, host: &str) -> ClusterTransport {
    simulation.start(Config::builder("test").build().unwrap(), host).unwrap()
}

#[track_caller]
fn cause<E: std::fmt::Debug>(error: &MethodError<E>) -> &CallError {
    let MethodError::Call { error, .. } = error else { panic!("{error:?}") };
    error
}
