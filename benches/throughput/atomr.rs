//! atomr-cluster's own transports.
//!
//! Their sender keeps to a window, since nothing else bounds what they queue.

use std::sync::Arc;

use anyhow::{Result, ensure};
use atomr_cluster::{InProcessClusterTransport, InProcessRegistry, RemoteMessageSink};
use atomr_core::actor::Address;
use harness::{Load, MANIFEST, Sending, Subject, TcpNode, target_path};
use tokio::sync::mpsc;

use crate::counter::Counter;
use crate::measure::Pair;

struct CountingSink(Arc<Counter>);

impl RemoteMessageSink for CountingSink {
    fn deliver(&self, target_path: &str, _: &str, payload: &[u8], _: Option<&str>) {
        self.0.record(target_path, payload);
    }
}

/// How many tells may be on their way. From 64 to 65536, no window makes the rate of TCP better or
/// worse by more than it varies by itself.
fn window(payload: usize) -> u64 {
    (WINDOW_BYTES / payload as u64).clamp(256, 8192)
}

const WINDOW_BYTES: u64 = 512 * 1024;

fn payload(sequence: u64, len: usize) -> Vec<u8> {
    let mut payload = vec![0x5a; len];
    payload[..8].copy_from_slice(&sequence.to_le_bytes());
    payload
}

/// Sends a window ahead of what has arrived.
struct Windowed<F> {
    /// Takes a target path and a payload.
    send: F,
    counter: Arc<Counter>,
}

impl<F: Fn(String, Vec<u8>) + Send + 'static> Subject for Windowed<F> {
    fn send_tells(&mut self, load: Load) -> Sending<'_> {
        Box::pin(async move {
            let path = target_path(0);
            for (sent, stamp) in (0..).zip(load.stamps()) {
                self.counter.keep_window(sent, window(load.payload), load.targets).await;
                (self.send)(path.clone(), payload(stamp, load.payload));
            }
            Ok(())
        })
    }
}

pub(crate) async fn tcp() -> Result<Pair> {
    let (from, to, counter) = (TcpNode::new(), TcpNode::new(), Arc::new(Counter::new()));
    let (address, gossip) = to.listen(Arc::new(CountingSink(Arc::clone(&counter)))).await?;
    let send = move |path, payload| from.tell(&address, path, payload);
    let pair = Pair::new(Windowed { send, counter: Arc::clone(&counter) }, counter, (to, gossip));
    // One tell first: tells that are sent before there is a connection open one each, and get lost.
    let first = pair.clone().round(Load { tells: 1, payload: 64, targets: 1, sender: 0 }).await?;
    ensure!(first.lost == 0, "TCP: the first tell did not come");
    Ok(pair)
}

pub(crate) fn in_process() -> Pair {
    let (registry, counter) = (InProcessRegistry::new(), Arc::new(Counter::new()));
    let node = |name| InProcessClusterTransport::new(Address::local(name), registry.clone());
    let (from, to) = (node("a"), node("b"));
    let (inbox, gossip) = mpsc::unbounded_channel();
    to.start(inbox, Arc::new(CountingSink(Arc::clone(&counter))));
    let address = to.self_address().clone();
    let send =
        move |path, payload| from.send_remote(&address, path, MANIFEST.into(), payload, None);
    Pair::new(Windowed { send, counter: Arc::clone(&counter) }, counter, (to, gossip))
}
