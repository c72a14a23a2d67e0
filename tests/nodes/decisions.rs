//! At the level DEBUG, a node says why it sheds or holds back a call.

use std::future::pending;
use std::time::Duration;

use cluster_quic::Method;
use futures_util::future::join_all;
use kit::Log;

use crate::node::in_process;

#[tokio::test(start_paused = true)]
async fn both_nodes_say_why_calls_are_shed_and_do_not_flood_the_log() {
    const PUT: Method<(), ()> = Method::new("kv/put").max_concurrency(1);
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let [caller, callee] = in_process(|config| config);
    PUT.serve(&callee, async |_, ()| pending().await).unwrap();
    let call = |_| PUT.call(&caller, callee.address(), &()).within(Duration::from_secs(1));
    assert!(join_all((0..200).map(call)).await.iter().all(Result::is_err));

    let text = log.text();
    let (of_caller, of_callee) = (caller.address(), callee.address());
    for (decision, peer, numbers) in [
        ("holding back an incoming call", of_caller, "1 of 1 permits in use"),
        ("shedding an incoming call", of_caller, "this queue has 1 in flight and"),
        ("an outgoing call was shed", of_callee, "sent=true"),
    ] {
        let lines: Vec<_> = text.lines().filter(|line| line.contains(decision)).collect();
        assert!((1..100).contains(&lines.len()), "{decision}: {text}");
        let whom = format!("peer={peer} method=\"kv/put\" limit=MaxConcurrency");
        assert!(lines[0].contains(&whom) && lines[0].contains(numbers), "{}", lines[0]);
    }
}
