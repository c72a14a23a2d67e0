//! The `revocation` group: how long a good peer's calls wait while a node reloads a large CRL and refuses the revoked peer.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Result, ensure};
use cluster_quic::{ClusterTransport, Config, Identity, IdentityFiles, Peer};
use comfy_table::{Table, presets};
use kit::pki::Ca;
use tokio::runtime::{Builder, Runtime};

use crate::options::Options;

const ENTRIES: u64 = 100_000;
const TARGET_MS: f64 = 50.0;
/// How often the node looks at its files, and the revoked peer dials.
const PERIOD: Duration = Duration::from_millis(50);
const MEASURE: Duration = Duration::from_secs(2);

fn selected(options: &Options) -> impl Iterator<Item = usize> {
    [0, 2].into_iter().filter(|loops| options.matches(&format!("revocation-{loops}loops")))
}

pub(crate) fn is_selected(options: &Options) -> bool {
    selected(options).next().is_some()
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["busy loops", "longest call before, ms", "with the CRL", "within 50 ms"]);
    for loops in selected(options) {
        // The threads end when this is dropped.
        let running = Arc::new(());
        for running in (0..loops).map(|_| Arc::downgrade(&running)) {
            thread::spawn(move || while running.strong_count() > 0 {});
        }
        let (count, measure) = options.rounds_and_time(3, MEASURE);
        let rounds = (0..count).map(|_| round(measure)).collect::<Result<Vec<_>>>()?;
        let [before, with] = [0, 1].map(|n| rounds.iter().map(|ms| ms[n]).fold(0.0, f64::max));
        let verdict = if with <= TARGET_MS { "met" } else { "**missed**" };
        table.add_row([
            &loops.to_string(),
            &format!("{before:.1}"),
            &format!("{with:.1}"),
            verdict,
        ]);
    }
    if !table.is_empty() {
        println!("\n### Calls beside the reload of a CRL with {ENTRIES} entries\n\n{table}");
    }
    Ok(())
}

/// The longest call before the reload and from then on, in milliseconds.
fn round(measure: Duration) -> Result<[f64; 2]> {
    let ca = Ca::new("bench");
    let leaf = |n: u64| ca.issue(&["127.0.0.1"], |params| params.serial_number = Some(n.into()));
    let with_crl = ca.pem() + &ca.crl(3..3 + ENTRIES, |_| {});
    let folder = std::env::temp_dir().join(format!("cluster-quic-crl-{}", std::process::id()));
    fs::create_dir_all(&folder)?;
    let files = IdentityFiles::new(folder.join("cert"), folder.join("key"), folder.join("ca"));
    let own = leaf(1);
    for (path, text) in files.paths().into_iter().zip([own.chain, own.key, ca.pem()]) {
        fs::write(path, text)?;
    }
    fs::write(folder.join("new"), with_crl)?;

    let (node, runtime) = start(&files.load()?)?;
    let _inside = runtime.enter();
    node.on_call("echo", async |_, n: u64| n)?;
    let _watch = node.watch_identity(files, PERIOD);
    let (good, caller) = start(&leaf(2).load(&ca.pem())?)?;
    let (revoked, dialler) = start(&leaf(3).load(&ca.pem())?)?;
    let (good, revoked) = (good.peer(node.address())?, revoked.peer(node.address())?);
    caller.block_on(async { tokio::try_join!(good.connect(), revoked.connect()) })?;
    let dialling = revoked.clone();
    dialler.spawn(async move {
        loop {
            let _ = dialling.connect().await;
            tokio::time::sleep(PERIOD).await;
        }
    });

    let before = caller.block_on(longest_call(&good, measure))?;
    fs::rename(folder.join("new"), folder.join("ca"))?;
    let with = caller.block_on(longest_call(&good, measure))?;
    fs::remove_dir_all(folder)?;
    let refusals = revoked.stats().failed_dials.values().sum::<u64>();
    ensure!(!revoked.is_connected() && refusals > 2, "the peer was refused {refusals} times");
    Ok([before, with])
}

/// A node with a worker of its own.
fn start(identity: &Identity) -> Result<(ClusterTransport, Runtime)> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let config = Config::builder("bench").backoff_min(PERIOD).backoff_max(PERIOD).build()?;
    let node = runtime.block_on(async { ClusterTransport::bind(config, identity) })?;
    Ok((node, runtime))
}

async fn longest_call(peer: &Peer, measure: Duration) -> Result<f64> {
    let (end, mut longest) = (Instant::now() + measure, Duration::ZERO);
    while Instant::now() < end {
        let start = Instant::now();
        ensure!(peer.call::<u64>("echo", &7_u64).await? == 7, "a call got a wrong response");
        longest = longest.max(start.elapsed());
    }
    Ok(longest.as_secs_f64() * 1e3)
}
