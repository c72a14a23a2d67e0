//! Contexts and interceptors under delay and load.

use std::time::Duration;

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{CallContext, ClusterTransport, Config, InProcessNetwork, Method, Topic};
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const MS: fn(u64) -> Duration = Duration::from_millis;
const PING: Method<(), ()> = Method::new("ping");

fn config() -> Config {
    Config::builder("test").build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn context_that_changes_faster_than_a_round_trip_stops_nothing() {
    const NOTE: Topic<()> = Topic::new("note");
    let simulation = Simulation::new(1, Link::new().delay(MS(50)));
    let [a, b] = ["a", "b"].map(|host| simulation.start(config(), host).unwrap());
    PING.serve(&b, |_, ()| async { Ok(()) }).and(NOTE.serve(&b, |_, ()| async {})).unwrap();
    let node = a.clone();
    tokio::spawn(async move {
        loop {
            node.set_context(&CallContext::new()).unwrap();
            sleep(MS(30)).await;
        }
    });
    PING.call(&a, b.address(), &()).await.unwrap();
    NOTE.tell(&a, b.address(), &()).unwrap();
    timeout(MS(1000), a.flush(b.address())).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn interceptors_that_outlive_their_calls_can_make_calls() {
    const AUDIT: Method<(), ()> = Method::new("audit");
    const CALLS: usize = 18_000;
    let network = InProcessNetwork::with_seed(1);
    let [a, b] = ["a", "b"].map(|host| ClusterTransport::in_process(config(), &network, host));
    let (a, b) = (a.unwrap(), b.unwrap());
    [PING, AUDIT].iter().for_each(|method| method.serve(&b, |_, ()| async { Ok(()) }).unwrap());
    let (node, to, (audited, mut audits)) =
        (a.downgrade(), b.address().clone(), mpsc::unbounded_channel());
    a.replace_outgoing_interceptor(move |request| {
        let (audit, audited) = (AUDIT.call(&node, &to, &()), audited.clone());
        async move {
            let is_audit = request.name() == AUDIT.name();
            let _ = request.proceed().await;
            if !is_audit {
                sleep(MS(1000)).await;
                audited.send(audit.await).unwrap();
            }
        }
    });
    let calls = join_all((0..CALLS).map(|_| PING.call(&a, b.address(), &()))).await;
    assert!(calls.iter().all(Result::is_ok));
    for _ in 0..CALLS {
        assert_eq!(audits.recv().await, Some(Ok(())));
    }
}
