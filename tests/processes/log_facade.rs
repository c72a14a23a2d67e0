//! An application that logs with `log`, and has no subscriber of `tracing`.

use std::sync::Mutex;

use cluster_quic::simulation::unstable::Pipe;
use kit::process::child;
use kit::{Node, Testbed, new_identity};
use log::{LevelFilter, Log, Metadata, Record};

struct Lines(Mutex<Vec<String>>);

impl Log for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        if record.target().starts_with("cluster_quic") {
            self.0.lock().unwrap().push(format!("{} {}", record.level(), record.args()));
        }
    }

    fn flush(&self) {}
}

#[test]
fn warnings_reach_the_logger_and_spans_do_not() {
    assert!(child("log_facade::application").status().unwrap().success());
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own, because a logger is global"]
async fn application() {
    static LINES: Lines = Lines(Mutex::new(Vec::new()));
    log::set_logger(&LINES).unwrap();
    log::set_max_level(LevelFilter::Warn);
    let (bed, identity) = (Testbed::new(Pipe::default()), new_identity());
    let [mut a, b, foreign]: [Node; 3] =
        [&identity, &identity, &new_identity()].map(|identity| bed.node(identity, |config| config));
    b.on_call("ping", async |_, ()| {}).unwrap();
    a.to(&b).call::<()>("ping", &()).await.unwrap();
    assert_eq!(*LINES.0.lock().unwrap(), [""; 0]);

    a.to(&foreign).send_gossip(&0).unwrap();
    a.refused().await;
    let lines = LINES.0.lock().unwrap().join("\n");
    assert!(lines.contains(&format!("WARN dial failed peer={}", foreign.address())), "{lines}");
}
