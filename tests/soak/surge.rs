//! The faults that a member causes itself: an overload of a method, and short-lived clients. Neither excuses anything.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::{CallError, ClusterTransport, Method, MethodError};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use crate::handlers::set_token;
use crate::journal::Entry;
use crate::member::Context;
use crate::schedule::Fault;
use crate::workload::entities::ask_as_client;

pub(crate) const LASTS: Duration = Duration::from_secs(3);

/// Fewer than the members and clients of one fault.
pub(crate) const MAX_PEERS: usize = 24;
const CLIENTS: u32 = 20;

const LIMIT: u32 = 8;
const SERVICE_TIME: Duration = Duration::from_millis(100);
const DEADLINE: Duration = Duration::from_millis(800);
const WORK: Method<(), ()> = Method::new("soak/limited").max_concurrency(LIMIT);

pub(crate) fn serve(node: &ClusterTransport) {
    let work = async |_, ()| {
        sleep(SERVICE_TIME).await;
        Ok(())
    };
    WORK.serve(node, work).unwrap();
}

/// Causes `fault`. `client` starts a node that is no member.
pub(crate) async fn cause(
    cx: Arc<Context>,
    fault: Fault,
    client: impl Fn(u32) -> ClusterTransport,
) {
    let wrong = match fault {
        Fault::Overload { to, .. } => overload(&cx, to).await,
        Fault::Clients { to, .. } => clients(&cx, to, client).await,
        _ => unreachable!("{fault:?}"),
    };
    if let Err(text) = wrong {
        cx.journal.write(Entry::Wrong(format!("{fault:?}: {text}")));
    }
}

/// Offers three times the method's capacity.
async fn overload(cx: &Context, to: usize) -> Result<(), String> {
    let capacity = LIMIT * LASTS.div_duration_f64(SERVICE_TIME) as u32;
    let (mut calls, mut ticks) = (JoinSet::new(), interval(LASTS / (3 * capacity)));
    let end = Instant::now() + LASTS;
    while ticks.tick().await < end {
        calls.spawn(WORK.call(&cx.node, &cx.addresses[to], &()).within(DEADLINE));
    }
    let (mut answered, mut shed) = (0, 0);
    for result in calls.join_all().await {
        match result {
            Ok(()) => answered += 1,
            Err(MethodError::Call { error: CallError::TooMany, .. }) => shed += 1,
            Err(error) if is_late(&error) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    // Loss and busy cores may come on top.
    let is_steady = answered >= capacity / 2 && shed >= capacity;
    is_steady
        .then_some(())
        .ok_or_else(|| format!("{answered} calls were answered, and {shed} shed"))
}

fn is_late(error: &MethodError) -> bool {
    matches!(error, MethodError::Call { error: CallError::DeadlinePassed | CallError::Expired, .. })
}

/// Each client makes one call, and shuts down. In an actor cluster the first also asks an entity.
async fn clients(
    cx: &Context,
    to: usize,
    client: impl Fn(u32) -> ClusterTransport,
) -> Result<(), String> {
    let (mut visits, mut ticks) = (JoinSet::new(), interval(LASTS / CLIENTS));
    for n in 0..CLIENTS {
        ticks.tick().await;
        let node = client(n);
        set_token(&node, cx.id());
        let call = WORK.call(&node, &cx.addresses[to], &());
        let entity =
            (n == 0 && cx.life.lease.is_some()).then(|| (cx.addresses[to].clone(), cx.id()));
        visits.spawn(async move {
            let mut result = call.await.map_err(|error| error.to_string());
            if let Some((seed, id)) = entity {
                result = result.and(ask_as_client(&node, &seed, id).await);
            }
            node.shutdown(LASTS).await;
            result
        });
    }
    visits.join_all().await.into_iter().collect()
}
