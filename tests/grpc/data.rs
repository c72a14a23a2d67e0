//! The data of streams: it arrives unchanged however it is sliced, and a busy stream lets other tasks run.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{ClusterTransport, Config, DevCa, InProcessNetwork};
use futures_util::stream::iter;
use futures_util::{StreamExt, TryStreamExt};
use interop::{Responses, Test, TestClient};
use tonic::Response;

use super::*;

/// Returns what it gets, and passes each message of a stream to its function.
struct Echo(Arc<dyn Fn(&Message) + Send + Sync>);

#[tonic::async_trait]
impl Test for Echo {
    type DownloadStream = Responses;
    type DuplexStream = Responses;

    async fn unary(&self, _: Request<Message>) -> Result<Response<Message>, Status> {
        Err(Status::unimplemented("only streams"))
    }

    async fn upload(&self, _: Request<Streaming<Message>>) -> Result<Response<Message>, Status> {
        Err(Status::unimplemented("duplex streams stand for these"))
    }

    async fn download(&self, request: Request<Message>) -> Result<Response<Responses>, Status> {
        let work = Arc::clone(&self.0);
        Ok(Response::new(iter(slices(request.get_ref())).inspect(move |m| work(m)).map(Ok).boxed()))
    }

    async fn duplex(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Responses>, Status> {
        let work = Arc::clone(&self.0);
        Ok(Response::new(request.into_inner().inspect_ok(move |m| work(m)).boxed()))
    }
}

/// For each of the sizes, a message with another slice of the payload.
fn slices(Message { payload, sizes, .. }: &Message) -> Vec<Message> {
    let slice = |(n, size): (usize, &u64)| payload.slice(n..n + *size as usize);
    sizes
        .iter()
        .enumerate()
        .map(slice)
        .map(|payload| Message { payload, ..Message::default() })
        .collect()
}

/// Sends messages of these `sizes` through a server stream and a duplex stream. Each end does some `work` for each message.
async fn echo(
    [a, b]: [ClusterTransport; 2],
    sizes: Vec<u64>,
    work: Arc<dyn Fn(&Message) + Send + Sync>,
) {
    serve(&b, TestServer::new(Echo(Arc::clone(&work)))).unwrap();
    let mut client = TestClient::new(Channel::new(&a, b.address()));
    let payload: Bytes = (0..400_000).map(|n| (n % 251) as u8).collect();
    let request = Message { payload, sizes, ..Message::default() };
    let expected = slices(&request);
    let check = async |responses: Response<Streaming<Message>>| {
        let received = responses.into_inner().inspect_ok(|m| work(m)).try_collect::<Vec<_>>();
        assert!(received.await.unwrap() == expected);
    };
    check(client.download(request).await.unwrap()).await;
    let work = Arc::clone(&work);
    check(client.duplex(iter(expected.clone()).inspect(move |m| work(m))).await.unwrap()).await;
}

fn in_process() -> [ClusterTransport; 2] {
    let (network, config) = (InProcessNetwork::new(), Config::builder("grpc").build().unwrap());
    ["a", "b"].map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap())
}

#[tokio::test]
async fn messages_of_mixed_sizes_arrive_unchanged() {
    let sizes = [0, 9, 16_370, 65_536, 65_536, 300, 131_063, 131_064, 40_000, 300_000].repeat(30);
    let identity = DevCa::new("grpc").unwrap().identity(&["127.0.0.1"]).unwrap();
    let config = || Config::builder("grpc");
    for config in [
        config(),
        config().large_packets(false).max_udp_payload(1200),
        config().total_memory(256 << 20),
    ] {
        let bind = |()| ClusterTransport::bind(config.clone().build().unwrap(), &identity).unwrap();
        echo([(); 2].map(bind), sizes.clone(), Arc::new(|_| {})).await;
    }
    echo(in_process(), sizes, Arc::new(|_| {})).await;
}

/// It counts messages and not time, so a busy machine changes nothing.
#[tokio::test]
async fn busy_stream_lets_other_tasks_run() {
    let [in_a_row, most] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
    let (count, noted) = (Arc::clone(&in_a_row), Arc::clone(&most));
    tokio::spawn(async move {
        loop {
            count.store(0, Relaxed);
            tokio::task::yield_now().await;
        }
    });
    let work = move |_: &Message| {
        std::thread::sleep(MS(1));
        noted.fetch_max(in_a_row.fetch_add(1, Relaxed) + 1, Relaxed);
    };
    echo(in_process(), vec![40_000; 100], Arc::new(work)).await;
    // Three ends are busy at a time, and an RPC takes two messages to begin.
    assert!(most.load(Relaxed) <= 8, "{most:?} messages in a row");
}
