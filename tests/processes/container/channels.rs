//! Several channels in one process, each with a node of its own.

use std::time::Duration;

use cluster_quic::tonic::{Channel, serve};
use futures_util::future::join_all;
use interop::{Message, Server, TestClient, TestServer};
use tokio::time::sleep;

use super::cgroup::Cgroup;
use super::child::{Child, Parent};
use super::{MIB, bind, config, endpoint};

const LIMIT_BYTES: u64 = 256 * MIB;
const CHANNELS: usize = 6;
const STREAMS_PER_CHANNEL: usize = 24;

const MESSAGE_BYTES: u64 = 64 * 1024;
const READS_PER_STREAM: usize = 12;

/// Long enough that even a busy machine fills the buffers of all streams.
const READ_INTERVAL: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn six_channels_with_slow_readers_fit_into_a_small_container() {
    let Some(cgroup) = Cgroup::with_limit(LIMIT_BYTES) else { return };
    let mut client = Child::start("channels::client", &cgroup);
    let server = bind(config(), &client.secret);
    serve(&server, TestServer::new(Server::default())).unwrap();
    client.send(server.address());
    client.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in a process of its own"]
async fn client() {
    let Some(parent) = Parent::of_this_process() else { return };
    let endpoint = endpoint(&parent.receive().unwrap().parse().unwrap(), &parent.secret);
    let channels = [(); CHANNELS].map(|()| endpoint.connect_lazy());
    let streams = channels.iter().cycle().take(CHANNELS * STREAMS_PER_CHANNEL);
    join_all(streams.cloned().map(read_slowly)).await;
    parent.finish();
}

async fn read_slowly(channel: Channel) {
    let request = Message { repeats: true, ..Message::new(0, &[MESSAGE_BYTES]) };
    let mut responses = TestClient::new(channel).download(request).await.unwrap().into_inner();
    for _ in 0..READS_PER_STREAM {
        responses.message().await.unwrap().unwrap();
        sleep(READ_INTERVAL).await;
    }
}
