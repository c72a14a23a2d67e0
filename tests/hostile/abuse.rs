//! A hostile member that holds on to what it gets, or comes again and again.

use std::future::pending;
use std::time::{Duration, Instant};

use cluster_quic::errors::AssociationError;
use cluster_quic::raw::{ClusterFrame, gossip_inbox};
use cluster_quic::{ClusterTransport, Config, RecordingSink};
use kit::until;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::victim::*;

const SECOND: Duration = Duration::from_secs(1);

/// Writes into `connection`, in as many streams as it may open, until nothing more is taken.
async fn fill(connection: &quinn::Connection, first: &[u8]) -> usize {
    let mut filled = first.len();
    let mut streams = Vec::new();
    let quiet = Duration::from_millis(100);
    while let Ok(Ok(mut stream)) = timeout(quiet, connection.open_uni()).await {
        match streams.is_empty() {
            // The first is the greeting's, which may not be long.
            true => stream.write_all(first).await.unwrap(),
            false => {
                while let Ok(Ok(n)) = timeout(quiet, stream.write(&[0x5a; 16 * 1024])).await {
                    filled += n;
                }
            }
        }
        streams.push(stream);
    }
    std::mem::forget(streams);
    filled
}

#[tokio::test]
async fn windows_filled_before_the_greeting_hold_little_and_are_closed_in_time() {
    let victim = Victim::with_dial_timeout(SECOND * 2).await;
    let connection = victim.connect().await;
    let filled = fill(&connection, &[CONTROL, 0, 0]).await;
    let (code, took) = closed(&connection).await;
    println!(
        "a connection without a greeting could send {filled} bytes, and was closed in {took:?}"
    );
    assert_eq!(code, WAITED_TOO_LONG);
    assert!(filled <= 64 * 1024, "{filled} bytes");
    assert!(filled > 1_000, "nothing was filled");
    victim.healthy_works().await;
}

/// After a goodbye, a connection stays open for a while for a call that is under way.
#[tokio::test]
async fn a_member_that_leaves_again_and_again_keeps_one_old_connection() {
    let mut victim = Victim::new().await;
    let (entered, mut calls) = mpsc::unbounded_channel();
    let handler = move |_, _| {
        let _ = entered.send(());
        pending::<Result<Vec<u8>, String>>()
    };
    victim.node.on_call_bytes("wait", handler).unwrap();
    let mut left = Vec::new();
    for attempt in 1..=2 {
        let connection = victim.connect().await;
        let hello = victim.addressed(&Hello { attempt, ..hello(601) });
        let mut greeting = open(&connection, CONTROL, &control(&hello)).await;
        let answer = connection.accept_uni().await.expect("the answer to a good greeting");
        let (mut question, call) = connection.open_bi().await.unwrap();
        let fields = [vec![0], vec![0xff; 8], encode("wait"), encode("")].concat();
        question.write_all(&framed(&fields)).await.unwrap();
        question.finish().unwrap();
        calls.recv().await.unwrap();
        const GOODBYE: u32 = 3;
        const IDLE: u32 = 1;
        greeting.write_all(&framed(&encode((GOODBYE, IDLE)))).await.unwrap();
        assert_eq!(victim.down(&hello.address).await, AssociationError::Idle);
        left.push((connection, greeting, answer, question, call));
    }
    let (_, took) = closed(&left[0].0).await;
    assert!(took < SECOND * 3, "the first connection was kept for {took:?}");
    victim.healthy_works().await;
}

#[tokio::test]
async fn a_peer_that_reads_nothing_holds_its_lanes_budgets_and_no_more() {
    let mut victim = Victim::new().await;
    let hello = hello(600);
    let connection = victim.accepted(&hello).await;
    let peer = victim.node.peer(&hello.address.parse().unwrap()).unwrap();
    // Every lane until it refuses, eight times as long as that takes.
    let (mut accepted, mut refused) = (0_u64, 0);
    let large = vec![0x5a; 1 << 20];
    while refused < 8 * 64 {
        let mut tell = tell(&format!("/user/{}", accepted + refused));
        tell.payload.clone_from(&large);
        peer.send_gossip("beside it").unwrap();
        match peer.tell(tell) {
            Ok(()) => accepted += 1,
            Err(_) => refused += 1,
        }
        tokio::task::yield_now().await;
    }
    let (held, gossip) = (victim.node.held_bytes(), peer.stats().gossip);
    println!("a peer that reads nothing: {accepted} MiB accepted, {held} bytes held, {gossip:?}");
    assert!(held <= 256 << 20, "{held} bytes are held for it");
    assert!(gossip.queued_bytes <= 256 * 1024);
    victim.healthy_works().await;
    connection.close(0_u32.into(), b"");
    let tells = peer.stats().tells();
    assert!(peer.stats().is_balanced(), "{tells:?}");
    assert_eq!(tells.acknowledged_frames, 0);
}

/// How many of these the other side still holds. One that it has given up, without being heard, looks open from
/// here; only what it holds is acknowledged.
async fn held(connections: &[Link]) -> usize {
    let mut asked = JoinSet::new();
    for connection in connections {
        let opening = connection.clone();
        asked.spawn(async move {
            let mut stream = opening.open_uni().await.ok()?;
            stream.finish().ok()?;
            stream.stopped().await.ok()
        });
    }
    let answers = timeout(SECOND * 60, asked.join_all());
    let answers = answers.await.expect("an acknowledgement, or the connection's end");
    answers.into_iter().filter(|answer| *answer == Some(None)).count()
}

#[cfg_attr(not(any(target_os = "linux", windows)), ignore = "127.0.0.2 is not a local address")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_host_that_connects_and_says_nothing_keeps_no_other_out() {
    const SILENT: usize = 300;
    const PLACES: usize = 128;
    // None of them is given up, however long a busy machine takes to gather them.
    let victim = Victim::with_dial_timeout(SECOND * 120).await;
    let endpoint = victim.endpoint.clone();
    let mut dials = JoinSet::new();
    for _ in 0..SILENT {
        let connecting = endpoint.connect(victim.socket_address(), HOST).unwrap();
        dials.spawn(async move {
            let connection = Link::new(connecting.await?);
            // The first byte of a greeting, so that further streams are none.
            let mut greeting = connection.open_uni().await?;
            let _ = greeting.write_all(&[CONTROL]).await;
            Ok::<_, quinn::ConnectionError>((connection, greeting))
        });
    }
    // All that are taken in at a time, and no more come.
    let (mut silent, mut greetings) = (Vec::new(), Vec::new());
    let begin = Instant::now();
    loop {
        match timeout(SECOND, dials.join_next()).await {
            // Those that fail have waited for a place for as long as quinn lets them.
            Ok(connected) => {
                if let Ok((connection, greeting)) = connected.expect("more dials").unwrap() {
                    silent.push(connection);
                    greetings.push(greeting);
                }
            }
            Err(_) if silent.len() >= PLACES || begin.elapsed() > SECOND * 60 => break,
            Err(_) => {}
        }
    }
    let before = held(&silent).await;
    let other = "127.0.0.2";
    let config = Config::builder("test").bind(([127, 0, 0, 2], 0).into()).build().unwrap();
    let honest =
        ClusterTransport::bind(config, &victim.ca.identity(&[other, HOST]).unwrap()).unwrap();
    honest.start(gossip_inbox::<String>(16).0, RecordingSink::new()).unwrap();
    let begin = Instant::now();
    honest.tell(victim.node.address(), tell("/user/honest")).unwrap();
    timeout(SECOND * 30, honest.flush(victim.node.address())).await.unwrap().unwrap();
    let took = begin.elapsed();
    let after = held(&silent).await;
    println!(
        "{before} silent connections of one host, {} as it sees it; another host joined in {took:?}, beside \
         {after}",
        silent.len()
    );
    assert!((100..=PLACES).contains(&before), "{before} are held");
    assert!(
        (100..=PLACES).contains(&after),
        "{after} are held: it came in only when they had gone"
    );
    // And once they are through, their own host's nodes come in again.
    victim.healthy_works().await;
    dials.shutdown().await;
    silent.iter().for_each(|connection| connection.close(0_u32.into(), b""));
    let good = ClusterFrame::<()>::RemoteTell(tell("/user/late")).encode().unwrap();
    let late = timeout(SECOND * 30, victim.greet(&hello(800))).await.expect("it comes in again");
    send(&late, TELL, &framed(&good)).await;
    until("its tell is received", || victim.has_received("/user/late")).await;
}
