//! TLS secrets are written where the program asks for it, and nowhere else.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cluster_quic::Config;
use cluster_quic::certs::KeyLog;
use kit::process::child;
use kit::{Folder, LIMIT, Log, new_identity};
use tokio::time::timeout;

use crate::node::{Node, tell};

/// Two nodes that tell each other something, with these key logs.
async fn talk(logs: [Option<KeyLog>; 2]) -> [Node; 2] {
    let identity = new_identity();
    let nodes = logs.map(|log| {
        let config = Config::builder("keys");
        Node::bind(log.into_iter().fold(config, |config, log| config.key_log(log)), &identity)
    });
    nodes[0].tell(nodes[1].address(), tell(0)).unwrap();
    timeout(LIMIT, nodes[0].flush(nodes[1].address())).await.expect("in time").unwrap();
    nodes
}

/// Lines, and the log that collects them.
fn collecting() -> (Arc<Mutex<Vec<String>>>, KeyLog) {
    let lines = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&lines);
    (lines, KeyLog::new(move |line| log.lock().unwrap().push(line.to_owned())))
}

#[tokio::test]
async fn both_sides_write_the_same_secrets_in_nss_s_format() {
    let [(a, log_a), (b, log_b)] = [collecting(), collecting()];
    let _nodes = talk([Some(log_a), Some(log_b)]).await;
    let sorted = |lines: &Mutex<Vec<String>>| -> BTreeSet<String> {
        lines.lock().unwrap().iter().cloned().collect()
    };
    assert_eq!(sorted(&a), sorted(&b));
    // What Wireshark needs of TLS 1.3.
    let labels = [
        "CLIENT_HANDSHAKE_TRAFFIC_SECRET",
        "SERVER_HANDSHAKE_TRAFFIC_SECRET",
        "CLIENT_TRAFFIC_SECRET_0",
        "SERVER_TRAFFIC_SECRET_0",
    ];
    for label in labels {
        let lines = sorted(&a);
        let line = lines.iter().find(|line| line.split(' ').next() == Some(label));
        let parts: Vec<_> = line.unwrap_or_else(|| panic!("no {label}")).split(' ').collect();
        let [_, random, secret] = parts[..] else { panic!("{parts:?}") };
        assert_eq!(random.len(), 64);
        assert!([64, 96].contains(&secret.len()), "{secret}");
        assert!((random.to_owned() + secret).bytes().all(|b| b.is_ascii_hexdigit()));
    }
}

#[tokio::test]
async fn a_file_is_for_its_owner_alone() {
    let dir = Folder::new();
    let path = dir.join("keys");
    let _nodes = talk([Some(KeyLog::to_file(&path).unwrap()), None]).await;
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.lines().any(|line| line.starts_with("CLIENT_TRAFFIC_SECRET_0 ")), "{text}");
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert!(KeyLog::to_file(&*dir).is_err(), "a folder is no file");
}

/// Run by the test below, in a process of its own.
#[tokio::test]
#[ignore = "a part of `the_environment_alone_writes_no_secret`"]
async fn child_without_a_key_log() {
    let _nodes = talk([None, None]).await;
}

#[test]
fn the_environment_alone_writes_no_secret() {
    let dir = Folder::new();
    let path = dir.join("keys");
    let mut child = child("key_log::child_without_a_key_log");
    let child = child.env("SSLKEYLOGFILE", &path).output().unwrap();
    let said = String::from_utf8_lossy(&child.stdout);
    assert!(child.status.success() && said.contains("1 passed"), "{said}");
    assert!(!path.exists(), "secrets were written");
}

/// A node with a key log warns once, when it starts. Other nodes say nothing of it.
#[tokio::test]
async fn a_key_log_is_said_once_and_aloud() {
    let (log, _guard) = Log::begin(tracing::Level::WARN);
    let said = || log.text().matches("key log").count();
    talk([None, None]).await;
    assert_eq!(said(), 0);
    let [node, _] = talk([Some(KeyLog::new(|_| {})), None]).await;
    node.renew(&new_identity()).unwrap();
    assert_eq!(said(), 1);
}
