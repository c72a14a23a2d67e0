//! A topic that moves between lanes keeps its guarantees.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Received, RemoteTell, SendError};
use kit::{Random, seeds};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::{KIB, MS, SECOND};

/// More than there are lanes, so that some share a lane and then move.
const TOPICS: usize = 12;

fn pair(seed: u64) -> (Simulation, [ClusterTransport; 2]) {
    let simulation = Simulation::new(seed, Link::new().delay(MS(5)));
    let config =
        Config::builder("test").lane_budget(256 * KIB).retention(15 * SECOND).build().unwrap();
    let nodes = ["a", "b"].map(|host| simulation.start(config.clone(), host).unwrap());
    (simulation, nodes)
}

fn tell(topic: usize, manifest: &str, len: usize) -> RemoteTell {
    RemoteTell::new(format!("/topic-{topic}"), manifest, vec![0; len])
}

#[tokio::test(start_paused = true)]
async fn deadlock_through_a_moving_topic_is_detected() {
    let mut undetected = Vec::new();
    for topic in 0..TOPICS {
        let (_simulation, [a, b]) = pair(1);
        let (errors, mut failed) = mpsc::unbounded_channel();
        for (node, other) in [(&a, &b), (&b, &a)] {
            let errors = errors.clone();
            let handler = move |received: Received| {
                let errors = errors.clone();
                async move {
                    sleep(MS(60)).await;
                    while received.manifest() == "flood" {
                        if let Err(error) =
                            received.peer().tell_when_ready(tell(topic, "", 64 * KIB)).await
                        {
                            let _ = errors.send(matches!(error, SendError::Cycle { .. }));
                            return;
                        }
                    }
                }
            };
            node.on_tell(handler).unwrap();
            for n in 0..3 * TOPICS {
                node.tell(other.address(), tell(n % TOPICS, "", 10)).unwrap();
            }
            node.tell(other.address(), tell(topic, "flood", 10)).unwrap();
        }
        if timeout(30 * SECOND, failed.recv()).await != Ok(Some(true)) {
            undetected.push(topic);
        }
    }
    assert!(undetected.is_empty(), "{undetected:?}");
}

#[test]
fn dead_letters_of_a_moving_topic_are_in_order() {
    let run = |seed| seeds::simulate(async || lose_tells(seed).await);
    seeds::over_seeds("dead_letters_of_a_moving_topic", 100, run, |_| String::new());
}

async fn lose_tells(seed: u64) {
    let mut random = Random::new(seed);
    let (simulation, [a, b]) = pair(seed);
    let letters = Arc::new(Mutex::new(BTreeMap::<String, Vec<usize>>::new()));
    let noted = Arc::clone(&letters);
    a.on_dead_letter(move |letter| {
        let number = letter.tell.manifest.parse().unwrap();
        noted.lock().unwrap().entry(letter.tell.target_path.into()).or_default().push(number);
    })
    .unwrap();
    b.on_tell(|_: Received| sleep(MS(40))).unwrap();
    let busy = [(); 5].map(|()| random.below(TOPICS));
    let crash_at = 3 * TOPICS + random.between(20, 200) as usize;
    for n in 0..crash_at + random.between(1, 200) as usize {
        let topic = if n < 3 * TOPICS { n % TOPICS } else { random.pick(&busy) };
        a.tell(b.address(), tell(topic, &n.to_string(), 10)).unwrap();
        if n >= 3 * TOPICS {
            sleep(random.millis(0, 10)).await;
        }
        if n == crash_at {
            simulation.crash(b.address());
        }
    }
    // The tells are lost by the shutdown, or have expired before.
    sleep(random.pick(&[MS(0), 60 * SECOND])).await;
    a.shutdown(MS(10)).await;
    let letters = letters.lock().unwrap();
    assert!(!letters.is_empty());
    for (topic, numbers) in letters.iter() {
        assert!(numbers.is_sorted(), "{topic}: {numbers:?}");
    }
}
