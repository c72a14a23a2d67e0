//! The flags and JSON keys that scripts rely on. A release adds to these lists, and nothing leaves them.

use kit::Folder;
use rustix::process::Signal;
use serde_json::Value;

use crate::process::{Running, node_certificate};
use crate::tool::run;

const FLAGS: &[(&str, &str)] = &[
    ("", "-h --help -V --version"),
    ("certs init", "--certs --name --force -h --help"),
    ("certs issue", "--certs --as --force -h --help"),
    ("certs show", "--json -h --help"),
    ("certs check", "--name --json -h --help --certs --as --cert --key --ca"),
    (
        "ping",
        "-c --count -i --interval -t --timeout --cluster --json -h --help --certs --as --cert \
         --key --ca",
    ),
    (
        "node",
        "--listen --advertise --system --cluster --join --down-after --drain --plain --every \
         --json -h --help --certs --as --cert --key --ca",
    ),
    (
        "load",
        "-s --size -r --rate -d --for -n --count --targets --idle --no-gossip --patience \
         --cluster --json -h --help --certs --as --cert --key --ca",
    ),
    ("completions", "-h --help"),
    ("list", VISIT),
    ("list", "--json"),
    ("call", VISIT),
    ("tell", VISIT),
    ("subscribe", VISIT),
    ("subscribe", "-n --count"),
    ("call", "--f32"),
    ("tell", "--f32"),
    ("subscribe", "--f32"),
    ("certs check", "--secret-file --config"),
    ("ping", "--tcp --secret-file --config"),
    ("node", "--tcp --secret-file --config"),
    ("load", "--tcp --secret-file --config"),
    ("secret", "--out --ca-of -h --help"),
    ("proxy", VISIT),
    ("proxy", "-p --port"),
];

const VISIT: &str = "-H --context -t --timeout --cluster -h --help --certs --as --cert --key --ca \
                     --tcp --secret-file --config";

const CERTIFICATE: &str =
    "subject issuer names not_before not_after days_left key sha256 usages ca";

/// Asserts that each object, named by a JSON pointer, has at least these keys.
#[track_caller]
fn has(json: &Value, pointers: &[&str], keys: &str) {
    for pointer in pointers {
        for key in keys.split(' ') {
            let path = format!("{pointer}/{key}");
            assert!(json.pointer(&path).is_some(), "{path} is gone from {json:#}");
        }
    }
}

fn json(dir: &Folder, args: &str, code: i32) -> Value {
    run(dir, &args.split(' ').chain(["--json"]).collect::<Vec<_>>()).expect(code).json()
}

/// The first complete line with a value at `pointer`.
fn line_with(text: &str, pointer: &str) -> Option<Value> {
    let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.find(|line| line.pointer(pointer).is_some())
}

#[test]
fn flags() {
    let dir = Folder::new();
    for (command, flags) in FLAGS {
        for flag in flags.split(' ') {
            // Asks the parser, so that a hidden alias counts. `--help` keeps the command from running.
            let args: Vec<_> = command.split_whitespace().chain([flag, "--help"]).collect();
            let ran = run(&dir, &args);
            let known = ran.code == Some(0) || ran.err.contains("a value is required");
            assert!(known, "`{command} {flag}` is gone: {ran}");
        }
    }
}

#[test]
fn json_keys_of_certs() {
    let dir = node_certificate();
    let shown = json(&dir, "certs show certs/node.pem missing.pem", 1);
    has(&shown, &["/0"], "file certificates");
    has(&shown, &["/0/certificates/0"], CERTIFICATE);
    has(&shown, &["/1"], "problem");
    let checked = json(&dir, "certs check", 0);
    has(&checked, &[""], "ok");
    has(&checked, &["/checks/0"], "what result text");
    has(&checked, &["/certificate"], CERTIFICATE);
}

#[test]
fn json_keys_of_ping() {
    let dir = node_certificate();
    let (_node, address) = Running::node(&dir, &["--listen", "127.0.0.1:0"]);
    let ping = json(&dir, &format!("ping {address} --count 1"), 0);
    has(&ping, &[""], "ok address resolved answered quic_versions");
    has(&ping, &["/steps/0"], "what result text");
    has(&ping, &["/certificate"], CERTIFICATE);
    has(&ping, &["/node"], "incarnation wire_version alpn tell_lanes stream_window pinged_by");
    has(&ping, &["/rtt_ms"], "sent answered min avg max");
    has(&ping, &["/connection"], "smoothed_rtt_ms mtu sent_packets lost_packets");
    has(&ping, &["/connection"], "cipher_suite key_exchange");

    let untrusted = json(&node_certificate(), &format!("ping {address}"), 1);
    has(untrusted["steps"].as_array().unwrap().last().unwrap(), &[""], "hint");
}

#[test]
fn json_keys_of_load() {
    let dir = node_certificate();
    let (_node, address) = Running::node(&dir, &["--listen", "127.0.0.1:0"]);
    let load = json(&dir, &format!("load {address} --count 10 --idle 300ms"), 0);
    has(&load, &[""], "node incarnation well interrupted error size targets seconds idle_seconds");
    has(&load, &[""], "pending resent tells_per_second payload_bytes_per_second backlog_bytes");
    has(&load, &["/accepted", "/acknowledged", "/lost"], "tells bytes");
    has(&load, &["/lost"], "expired peer_restarted shut_down quarantined handler_failed");
    has(&load["gossip_round_trip"], &["/idle", "/load"], "sent answered p50_ms p99_ms max_ms");
}

#[test]
fn json_keys_of_node() {
    let dir = node_certificate();
    let (_seed, seed) = Running::node(&dir, &["--listen", "127.0.0.1:0"]);
    let args = ["node", "--listen", "127.0.0.1:0", "--json", "--every", "100ms", "--join", &seed];
    let mut node = Running::start(&dir, &args);
    let rtt = "/status/gossip_round_trip_ms/p50";
    node.until(rtt, |text| line_with(text, rtt).is_some());
    node.signal(Signal::TERM);
    node.end();
    node.until("its last line", |text| line_with(text, "/ended").is_some());
    let [event, status, ended] =
        ["/event", rtt, "/ended"].map(|key| line_with(&node.out(), key).expect(key));
    has(&event, &[""], "at level");
    has(&status, &[""], "at");
    has(&status, &["/status"], "members up leader connected queued_bytes in_flight_bytes lost");
    has(&status, &["/status/in", "/status/out"], "tells_per_second bytes_per_second");
    has(&status, &["/status/received/load", "/status/received/others"], "tells bytes");
    has(&status, &["/status/gossip_round_trip_ms"], "number p50 p99 max");
    has(&ended, &[""], "at");
    has(&ended, &["/ended"], "address clean seconds acknowledged lost");
    has(&ended, &["/ended/received/load", "/ended/received/others"], "tells bytes");
}
