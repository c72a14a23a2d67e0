//! A `serde` value arrives equal or is reported, through every interface. The suite `openraft` runs the same `cases`.

mod actors;
mod cases;
mod gossip;

use std::future::ready;
use std::sync::Mutex;

use cases::{Interface, Value, test_each_case};
use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Received, RemoteTell, Topic};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

fn pair() -> [ClusterTransport; 2] {
    let network = InProcessNetwork::new();
    ["a", "b"].map(|host| {
        ClusterTransport::in_process(Config::builder("sys").build().unwrap(), &network, host)
            .unwrap()
    })
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// The cause of each dead letter.
fn losses(node: &ClusterTransport) -> UnboundedReceiver<String> {
    let (lost, losses) = unbounded_channel();
    node.on_dead_letter(move |letter| _ = lost.send(text(letter.cause.unwrap()))).unwrap();
    losses
}

async fn first<R>(
    mut arrived: UnboundedReceiver<R>,
    mut losses: UnboundedReceiver<String>,
) -> Result<R, String> {
    tokio::select! {
        Some(value) = arrived.recv() => Ok(value),
        Some(cause) = losses.recv() => Err(cause),
        () = tokio::time::sleep(kit::LIMIT) => {
            // The hook runs on a thread of its own, for which a paused clock does not wait.
            let start = std::time::Instant::now();
            loop {
                if let Ok(cause) = losses.try_recv() {
                    return Err(cause);
                }
                assert!(start.elapsed() < kit::LIMIT, "it is lost in silence");
                std::thread::yield_now();
            }
        }
    }
}

struct Declaration;

impl Interface for Declaration {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let ([a, b], (sender, arrived)) = (pair(), unbounded_channel());
        let losses = losses(&a);
        Topic::<R>::new("t").serve(&b, move |_, value| ready(_ = sender.send(value))).unwrap();
        Topic::<S>::new("t").tell(&a, b.address(), &value).map_err(text)?;
        first(arrived, losses).await
    }
}

struct Request;

impl Interface for Request {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let ([a, b], (sender, mut arrived)) = (pair(), unbounded_channel());
        b.on_call("c", move |_, value| ready(_ = sender.send(value))).unwrap();
        a.peer(b.address()).unwrap().call::<()>("c", &value).await.map_err(text)?;
        Ok(arrived.try_recv().unwrap())
    }
}

struct Response;

impl Interface for Response {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let [a, b] = pair();
        b.on_fallible_call("c", move |_, ()| ready(Ok::<_, String>(value.clone()))).unwrap();
        a.peer(b.address()).unwrap().call("c", &()).await.map_err(text)
    }
}

/// Returns what `read` makes of the tell on another node.
async fn receive<R: Send + 'static>(
    tell: RemoteTell,
    read: impl FnOnce(&Received) -> R + Send + 'static,
) -> R {
    let ([a, b], (sender, mut arrived), read) =
        (pair(), unbounded_channel(), Mutex::new(Some(read)));
    b.on_tell(move |tell: Received| {
        sender.send(read.lock().unwrap().take().unwrap()(&tell)).unwrap();
        ready(())
    })
    .unwrap();
    a.tell(b.address(), tell).unwrap();
    arrived.recv().await.unwrap()
}

struct TypedTell;

impl Interface for TypedTell {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let tell = RemoteTell::typed("/t", "value", &value).map_err(text)?;
        receive(tell, |tell| tell.decode().map_err(text)).await
    }
}

test_each_case!(topic: Declaration);
test_each_case!(request: Request);
test_each_case!(response: Response);
test_each_case!(typed_tell: TypedTell);

#[tokio::test(start_paused = true)]
async fn a_typed_tell_lends_text_and_bytes_of_any_length() {
    // The last one is compressed.
    for len in [0, 3, 100, 17 << 20] {
        let data = vec![200_u8; len];
        let tell = RemoteTell::typed("/t", "put", &("key", &data[..])).unwrap();
        let is_equal =
            receive(tell, move |tell| tell.decode::<(&str, &[u8])>() == Ok(("key", &data))).await;
        assert!(is_equal, "{len}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_may_hand_over_its_items_when_it_is_serialized() {
    struct Drained(Mutex<Vec<u32>>);
    impl serde::Serialize for Drained {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq(self.0.lock().unwrap().drain(..))
        }
    }
    let tell = RemoteTell::typed("/t", "batch", &(0.5, Drained(vec![1, 2].into()))).unwrap();
    assert_eq!(receive(tell, |tell| tell.decode()).await, Ok((0.5, vec![1, 2])));
}
