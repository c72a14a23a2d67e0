//! Ends the node: it leaves the cluster, waits for its last tells, and prints a report.

use std::future::Future;
use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use cluster_quic::observability::ShutdownReport;
use cluster_quic::{Address, ClusterTransport};

use super::LOAD;
use super::model::Model;
use crate::failure::Failure;
use crate::figures::{bytes, thousands};

/// Runs `leaving`, and then waits up to `drain` until all tells are acknowledged. When `hurry` returns, it stops
/// waiting and ends at once. The report has everything that was lost.
pub(super) async fn end(
    transport: &ClusterTransport,
    leaving: impl Future<Output = ()>,
    drain: Duration,
    hurry: impl Future<Output = ()>,
) -> ShutdownReport {
    tokio::pin!(hurry);
    tokio::select! {
        biased;
        () = &mut hurry => return transport.shutdown(Duration::ZERO).await,
        () = leaving => {}
    }
    let draining = transport.shutdown(drain);
    tokio::pin!(draining);
    tokio::select! {
        report = &mut draining => report,
        // Return the first call's report: each call reports only the tells that are lost after it began.
        () = hurry => tokio::join!(draining, transport.shutdown(Duration::ZERO)).0,
    }
}

/// Prints the report.
pub(super) fn print(report: &ShutdownReport, model: &Model, as_json: bool) -> io::Result<()> {
    let lost = lost(report);
    let mut out = io::stdout().lock();
    if as_json {
        let of_peer = |(peer, lost): &(Address, cluster_quic::observability::Lost)| serde_json::json!({"peer": peer.to_string(), "tells": lost.frames, "bytes": lost.bytes});
        let lost: Vec<_> = report.lost.iter().map(of_peer).collect();
        let line = serde_json::json!({
            "at": crate::figures::timestamp(SystemTime::now()),
            "ended": {
                "address": model.address,
                "clean": report.is_clean(),
                "seconds": report.took.as_secs_f64(),
                "acknowledged": report.acknowledged,
                "lost": lost,
                "received": { "load": model.load, "others": model.others },
            }
        });
        writeln!(out, "{line}")?;
    } else {
        let others = match model.others.tells {
            0 => String::new(),
            number => format!(", and {} for other targets", thousands(number)),
        };
        let what = if lost == 0 {
            "nothing lost".into()
        } else {
            format!("{} tells lost", thousands(lost))
        };
        writeln!(
            out,
            "node {} stopped after {}\ndrained in {:.2} s, {what}; sent: {} tells \
             acknowledged\nreceived: {} tells ({}) for {LOAD}{others}",
            model.address,
            crate::figures::span(model.age),
            report.took.as_secs_f64(),
            thousands(report.acknowledged),
            thousands(model.load.tells),
            bytes(model.load.bytes),
        )?;
    }
    out.flush()
}

/// Returns the number of lost tells.
fn lost(report: &ShutdownReport) -> u64 {
    report.lost.iter().map(|(_, lost)| lost.frames).sum()
}

/// Fails if tells were lost.
pub(super) fn verdict(report: &ShutdownReport) -> Result<(), Failure> {
    if lost(report) > 0 { Err(Failure::Told) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_quic::raw::gossip_inbox;
    use cluster_quic::{Config, Event, InProcessNetwork, RecordingSink, RemoteTell};
    use futures_util::FutureExt;
    use tokio::sync::Notify;

    const LONG: Duration = Duration::from_hours(1);

    fn node(network: &InProcessNetwork, host: &str) -> ClusterTransport {
        let config = Config::builder("sys").retention(Duration::from_millis(100)).build();
        ClusterTransport::in_process(config.unwrap(), network, host).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_report_has_tells_that_were_lost_before_the_hurry() {
        let network = InProcessNetwork::new();
        // Node b has no sink, so it acknowledges nothing.
        let (a, b) = (node(&network, "a"), node(&network, "b"));
        a.start(gossip_inbox::<String>(1).0, RecordingSink::new()).unwrap();
        let nobody: Address = "akka.quic://sys@nobody:1".parse().unwrap();
        let mut events = a.events();
        for to in [&nobody, b.address()] {
            a.tell(to, RemoteTell::new("/user/a", "text", [1])).unwrap();
        }
        let hurry = Notify::new();
        let lost = async {
            while let Some(event) = events.recv().await {
                if let Event::TellsLost { peer, .. } = event {
                    assert_eq!(peer, nobody, "b can be reached");
                    return hurry.notify_one();
                }
            }
        };
        let ending = end(&a, async {}, LONG, hurry.notified());
        let (report, ()) = tokio::join!(ending, lost);
        let mut lost: Vec<_> = report.lost.iter().map(|(peer, lost)| (peer, lost.frames)).collect();
        lost.sort();
        assert_eq!(lost, [(b.address(), 1), (&nobody, 1)]);
        assert!(matches!(verdict(&report), Err(Failure::Told)));
    }

    #[tokio::test]
    async fn a_hurry_ends_the_wait_for_leaving() {
        let network = InProcessNetwork::new();
        let a = node(&network, "a");
        let hurry = Notify::new();
        let mut ending = Box::pin(end(&a, std::future::pending(), LONG, hurry.notified()));
        assert!(ending.as_mut().now_or_never().is_none(), "it should still be leaving");
        hurry.notify_one();
        assert!(verdict(&ending.await).is_ok());
    }
}
