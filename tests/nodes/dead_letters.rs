//! A program that sends each retryable dead letter again.

use std::time::Duration;

use cluster_quic::observability::LostReason;
use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Topic};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::sleep;

const ORDERS: Topic<u32> = Topic::new("orders");
const MINUTE: Duration = Duration::from_mins(1);

fn node(network: &InProcessNetwork, host: &str) -> ClusterTransport {
    ClusterTransport::in_process(Config::builder("shop").build().unwrap(), network, host).unwrap()
}

/// Returns the reason of each dead letter.
fn resend(node: &ClusterTransport) -> UnboundedReceiver<LostReason> {
    let ((lost, reasons), sender) = (unbounded_channel(), node.clone());
    let hook = node.on_dead_letter(move |letter| {
        lost.send(letter.reason).unwrap();
        if letter.is_retryable() {
            sender.tell(letter.to, letter.tell).unwrap();
        }
    });
    hook.unwrap();
    reasons
}

#[tokio::test(start_paused = true)]
async fn tell_to_a_peer_that_starts_late_arrives_once() {
    let network = InProcessNetwork::new();
    let sender = node(&network, "a");
    let mut reasons = resend(&sender);
    let to = node(&InProcessNetwork::new(), "b").address().clone();
    ORDERS.tell(&sender, &to, &7).unwrap();
    for _ in 0..2 {
        assert_eq!(reasons.recv().await, Some(LostReason::Expired));
    }

    let (receiver, (arrived, mut orders)) = (node(&network, "b"), unbounded_channel());
    ORDERS.serve(&receiver, move |_, order| std::future::ready(_ = arrived.send(order))).unwrap();
    assert_eq!(orders.recv().await, Some(7));
    sleep(5 * MINUTE).await;
    assert!(orders.is_empty() && reasons.is_empty());
}

#[tokio::test(start_paused = true)]
async fn tell_that_the_peer_cannot_take_comes_back_once() {
    let network = InProcessNetwork::new();
    let [sender, receiver] = ["a", "b"].map(|host| node(&network, host));
    let mut reasons = resend(&sender);
    ORDERS.serve(&receiver, async |_, _| {}).unwrap();
    Topic::<String>::new(ORDERS.name()).tell(&sender, receiver.address(), &"seven".into()).unwrap();
    Topic::<u32>::new("unknown").tell(&sender, receiver.address(), &7).unwrap();
    sleep(5 * MINUTE).await;
    assert_eq!(reasons.len(), 2);
    assert_eq!(reasons.recv().await, Some(LostReason::HandlerFailed));
}
