//! A server without settings stays within the limit of its cgroup.
//!
//! The server gets a mount namespace whose cgroup files state the limit. So the test changes none of the host's cgroups, and it
//! compares the server's peak with the limit instead of waiting for a kill.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{Address, ClusterSecret, ClusterTransport, Config};
use kit::process::{child, memory};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

const LIMIT_BYTES: u64 = 512 << 20;

fn bind(secret: &str) -> ClusterTransport {
    let config = Config::builder("container").build().unwrap();
    let identity = secret.parse::<ClusterSecret>().unwrap().identity(&config).unwrap();
    ClusterTransport::bind(config, &identity).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_clients_of_slow_handlers_fit_into_a_small_container() {
    let probe = Command::new("unshare").args(["--mount", "true"]).output();
    if !probe.is_ok_and(|probe| probe.status.success()) {
        return println!("skipped: no privilege for a mount namespace");
    }
    let script = format!(
        "mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory && \
         echo {LIMIT_BYTES} | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes && exec \"$@\""
    );
    let secret = ClusterSecret::generate().unwrap();
    let test = child("container::server");
    let mut server = Command::new("unshare");
    server
        .args(["--mount", "sh", "-c", &script, "sh"])
        .arg(test.get_program())
        .args(test.get_args());
    server.env("SECRET", &secret).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server = server.spawn().unwrap();
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
    let address: Address =
        lines.find_map(|line| line.split_once("serves at ")?.1.parse().ok()).unwrap();

    let clients = Vec::from_iter((0..50).map(|_| bind(&secret)));
    let request = Bytes::from(vec![1; 1 << 20]);
    let call = |client: &ClusterTransport| {
        client
            .peer(&address)
            .unwrap()
            .call_shared("put", request.clone())
            .within(Duration::from_secs(300))
    };
    let calls: JoinSet<_> = clients.iter().cycle().take(50 * 16).map(call).collect();
    let failure = calls.join_all().await.into_iter().find_map(Result::err);
    drop(server.stdin.take());
    lines.for_each(|line| println!("{line}"));
    assert!(server.wait().unwrap().success());
    assert_eq!(failure, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in a process of its own"]
async fn server() {
    let Ok(secret) = std::env::var("SECRET") else { return };
    let node = bind(&secret);
    assert_eq!(node.total_memory(), LIMIT_BYTES / 2);
    let put = async |_, request: Bytes| {
        sleep(Duration::from_secs(4)).await;
        Ok::<_, String>(request.len().to_string())
    };
    node.on_call_bytes("put", put).unwrap();
    println!("serves at {}", node.address());
    spawn_blocking(|| std::io::stdin().read(&mut [0])).await.unwrap().unwrap();
    let peak = memory("VmHWM").unwrap();
    println!("the peak was {} MiB", peak >> 20);
    assert!(peak < LIMIT_BYTES);
}
