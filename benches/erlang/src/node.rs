//! A node of this library, and the gossip that runs beside each of its loads.

use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use cluster_quic::{Address, ClusterTransport, Config, GossipTopic, Identity, Method};
use harness::report::percentile;
use tokio::time::sleep;

use crate::client::Figures;

const GOSSIP_INTERVAL: Duration = Duration::from_millis(2);
const SENT_AT: GossipTopic<SystemTime> = GossipTopic::new("bench/sent-at");
/// The response is for the gossip since the last call.
const GOSSIP_P99_MS: Method<(), f64> = Method::new("bench/gossip-p99");

pub(crate) fn bind(folder: &Path) -> Result<ClusterTransport> {
    static DELAYS_MS: Mutex<Vec<f64>> = Mutex::new(Vec::new());
    let delays_ms = || DELAYS_MS.lock().expect("nobody panics");
    let [chain, key, ca] = ["node.pem", "node-key.pem", "ca.pem"].map(|name| folder.join(name));
    let identity = Identity::from_pem_files(chain, key, ca)?;
    let node = ClusterTransport::bind(Config::builder("bench").build()?, &identity)?;
    SENT_AT.serve(&node, move |_, sent_at| {
        delays_ms().push(sent_at.elapsed().unwrap_or_default().as_secs_f64() * 1e3);
    })?;
    GOSSIP_P99_MS.serve(&node, move |_, ()| async move {
        Ok(percentile(&std::mem::take(&mut *delays_ms()), 99.0))
    })?;
    Ok(node)
}

pub(crate) async fn beside_gossip(
    node: &ClusterTransport,
    server: &Address,
    load: impl Future<Output = Result<Figures>>,
) -> Result<Figures> {
    GOSSIP_P99_MS.call(node, server, &()).await?;
    let (from, to) = (node.clone(), server.clone());
    let gossip = tokio::spawn(async move {
        while SENT_AT.send(&from, &to, &SystemTime::now()).is_ok() {
            sleep(GOSSIP_INTERVAL).await;
        }
    });
    let figures = load.await?;
    gossip.abort();
    Ok(Figures { gossip_p99_ms: GOSSIP_P99_MS.call(node, server, &()).await?, ..figures })
}
