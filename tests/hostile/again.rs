//! A hostile member that comes again and again; in a process of its own, whose memory is measured.

use std::time::Instant;

use kit::LIMIT;
use kit::process::{child, memory};
use quinn::ConnectionError;

use crate::log::Lines;
use crate::victim::*;

/// When closed connections have gone too, on both sides: they stay for three probe timeouts.
async fn resident_at_rest(victim: &Victim) -> u64 {
    victim.endpoint.wait_idle().await;
    memory("VmRSS").unwrap_or(0)
}

#[test]
fn a_member_that_associates_and_dies_in_a_loop_fills_neither_log_nor_memory() {
    assert!(child("again::in_a_process_of_its_own").status().unwrap().success());
}

#[tokio::test]
#[ignore = "run by the test above"]
async fn in_a_process_of_its_own() {
    const ROUNDS: u64 = 200;
    let mut victim = Victim::new().await;
    let lines = Lines::default();
    let counting = lines.count();
    // A length of 0, which no frame has.
    let bad = [0; 4];
    let begin = Instant::now();
    let (mut memory, mut unheard) = (0, 0);
    let mut streams = 0;
    for round in 0..ROUNDS {
        // Another life each time, as a process that crashes has.
        let hello = Hello { incarnation: 5 + round, ..hello(700) };
        let connection = victim.accepted(&hello).await;
        if round % 2 == 0 {
            drop(open(&connection, TELL, &bad).await);
        } else {
            while let Ok(mut stream) = connection.open_uni().await {
                let _ = stream.write_all(&[TELL]).await;
                let _ = stream.reset(0_u32.into());
                streams += 1;
            }
        }
        match tokio::time::timeout(LIMIT, connection.closed()).await.expect("the victim closes") {
            ConnectionError::ApplicationClosed(close) => {
                assert_eq!(close.error_code.into_inner(), PROTOCOL);
            }
            // Its last words were lost, in a burst of packets to a busy machine's socket.
            ConnectionError::Reset => unheard += 1,
            other => panic!("{other}"),
        }
        victim.answers.clear();
        drop(connection);
        if round == ROUNDS / 4 {
            memory = resident_at_rest(&victim).await;
        }
    }
    drop(counting);
    let (lines, took) = (lines.so_far(), begin.elapsed().as_secs());
    let grown = resident_at_rest(&victim).await.saturating_sub(memory);
    println!(
        "{ROUNDS} associations that died, {streams} streams reset: {lines} lines in the log, memory grew by \
         {} KiB in the last three quarters",
        grown / 1024
    );
    // Twenty at once, one every five seconds, and every ten at most how many were left out.
    assert!(lines >= 10, "{lines} lines: what happens is told");
    assert!(lines <= 20 + took / 5 + 1 + took / 10 + 1, "{lines} lines in {took} s");
    assert!(unheard < ROUNDS / 10, "{unheard} closed without a word");
    assert!(grown < 4 << 20, "{grown} bytes");
    victim.healthy_works().await;
}
