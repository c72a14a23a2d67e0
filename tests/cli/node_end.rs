//! How `cluster-quic node` ends when nobody looks any more: in order, as at a signal.

use std::io::{BufRead, BufReader};

use kit::Folder;
use rustix::process::Signal;

use crate::process::{Running, node_certificate};
use crate::terminal::Terminal;

/// A folder with certificates for this machine, and a node that sees how the other goes.
fn witness() -> (Folder, Running, String) {
    let dir = node_certificate();
    let (node, address) = Running::node(&dir, &["--listen", "127.0.0.1:0"]);
    (dir, node, address)
}

const TWO: &str = "2 of 2 up, 1 connected";

/// The witness was told that the other leaves, and needed not find out.
#[track_caller]
fn assert_left_in_order(mut witness: Running) {
    witness.until("the leave", |text| {
        text.contains("is no longer a member")
            && text.lines().last().is_some_and(|line| line.contains("1 of 1 up, 0 connected"))
    });
    witness.signal(Signal::TERM);
    assert_eq!(witness.end().code(), Some(0));
    let out = witness.out();
    assert!(out.contains("the peer shut down"), "a goodbye:\n{out}");
    assert!(!out.contains("is quarantined"), "{out}");
}

#[test]
fn a_node_whose_reader_has_gone_leaves_in_order() {
    let (dir, witness, address) = witness();
    let (reader, writer) = std::io::pipe().unwrap();
    let args = ["node", "--plain", "--every", "100ms", "--join", &address];
    let mut node = Running::start_into(&dir, &args, writer);
    witness.until("two members", |text| text.contains(TWO));
    // As `| head` does.
    let mut lines = BufReader::new(reader).lines();
    assert!(lines.next().unwrap().unwrap().contains(" is up"));
    drop(lines);
    assert_eq!(node.end().code(), Some(0));
    assert_eq!(node.err(), "", "it is no fault");
    assert_left_in_order(witness);
}

#[test]
fn a_signal_ends_a_node_whose_reader_stalls() {
    let dir = crate::process::node_certificate();
    let (reader, mut writer) = std::io::pipe().unwrap();
    let args = ["node", "--plain", "--every", "100ms"];
    let mut node = Running::start_into(&dir, &args, writer.try_clone().unwrap());
    let mut lines = BufReader::new(reader).lines();
    assert!(lines.next().unwrap().unwrap().contains(" is up"));
    std::thread::spawn(move || std::io::copy(&mut std::io::repeat(b'x'), &mut writer));
    // The node may take the first signal before its next write.
    for _ in 0..2 {
        std::thread::sleep(std::time::Duration::from_secs(1));
        node.signal(rustix::process::Signal::TERM);
    }
    assert_eq!(node.end().code(), Some(1));
}

#[test]
fn a_node_whose_terminal_is_closed_leaves_in_order() {
    let (dir, witness, address) = witness();
    let args = ["node", "--join", &address];
    let mut terminal = Terminal::start(&dir, &args, 80, 24);
    terminal.until("both members", |text| text.contains("2 of 2 up"));
    witness.until("two members", |text| text.contains(TWO));
    terminal.close();
    assert_eq!(terminal.end(), 0);
    assert_left_in_order(witness);
}

/// As `nohup` starts it.
#[cfg(target_os = "linux")]
#[test]
fn a_node_that_is_to_outlive_its_terminal_does() {
    let (dir, witness, address) = witness();
    let node = Running::ignoring_hang_up(&dir, &["node", "--plain", "--join", &address]);
    witness.until("two members", |text| text.contains(TWO));
    node.signal(Signal::HUP);
    node.signal(Signal::TERM);
    node.until("the first signal that counts", |text| text.contains("leaving the cluster"));
    assert!(node.out().contains("SIGTERM: leaving"), "{}", node.out());
    drop(witness);
}

/// A full disk is said where it can be.
#[test]
fn a_node_whose_output_cannot_be_written_says_so_and_leaves_in_order() {
    let (dir, witness, address) = witness();
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let args = ["node", "--plain", "--join", &address];
    let mut node = Running::start_into(&dir, &args, full);
    assert_eq!(node.end().code(), Some(1), "so that its service is started again");
    assert!(node.err().contains("the output cannot be written"), "{}", node.err());
    drop(witness);
}
