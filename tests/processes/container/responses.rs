//! A burst of small requests whose responses together do not fit into the server.

use std::time::Duration;

use cluster_quic::tonic::serve;
use cluster_quic::{Address, ClusterTransport, Method};
use futures_util::future::try_join_all;
use interop::{Message, Server, TestClient, TestServer};
use serde_bytes::ByteBuf;
use tokio::time::{sleep, timeout};

use super::cgroup::Cgroup;
use super::child::{Child, Parent};
use super::{MIB, bind, config, endpoint};

const LIMIT_BYTES: u64 = 512 * MIB;
const CLIENTS: usize = 16;
const READS_PER_CLIENT: usize = 16;

/// With its framing, a response stays within tonic's default limit of 4 MiB.
const RESPONSE_BYTES: usize = (4 << 20) - 64;
const HANDLER_MS: u64 = 50;

const READ: Method<(), ByteBuf> = Method::new("container/read");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_of_a_method_fit_into_a_small_container() {
    let Some(cgroup) = Cgroup::with_limit(LIMIT_BYTES) else { return };
    let mut server = Child::start("responses::server", &cgroup);
    let address: Address = server.receive();

    let clients = [(); CLIENTS].map(|()| ClusterTransport::client(&server.secret).unwrap());
    for client in &clients {
        client.connect(&format!("{}:{}", address.host(), address.port())).await.unwrap();
    }
    // A busy machine needs longer than the default deadline for a gibibyte.
    let read = async |client| {
        READ.call(client, &address, &()).within(kit::LIMIT).await.map(|bytes| bytes.len())
    };
    let reads = clients.iter().cycle().take(CLIENTS * READS_PER_CLIENT).map(read);
    let lengths = timeout(kit::LIMIT, try_join_all(reads)).await;
    server.finish();
    assert!(lengths.unwrap().unwrap().iter().all(|length| *length == RESPONSE_BYTES));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_grpc_responses_fit_into_a_small_container() {
    let Some(cgroup) = Cgroup::with_limit(LIMIT_BYTES) else { return };
    let mut server = Child::start("responses::server", &cgroup);
    let endpoint = endpoint(&server.receive(), &server.secret);

    let channels = try_join_all([(); CLIENTS].map(|()| endpoint.connect())).await.unwrap();
    let read = async |channel| {
        let request = Message { sleep_ms: HANDLER_MS, ..Message::new(0, &[RESPONSE_BYTES as u64]) };
        let response = TestClient::new(channel).unary(request).await;
        response.map(|response| response.get_ref().payload.len())
    };
    let reads = channels.iter().cycle().take(CLIENTS * READS_PER_CLIENT).cloned().map(read);
    let lengths = timeout(kit::LIMIT, try_join_all(reads)).await;
    server.finish();
    assert!(lengths.unwrap().unwrap().iter().all(|length| *length == RESPONSE_BYTES));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in a process of its own"]
async fn server() {
    let Some(parent) = Parent::of_this_process() else { return };
    let node = bind(config(), &parent.secret);
    let read = async |_, ()| {
        sleep(Duration::from_millis(HANDLER_MS)).await;
        Ok(ByteBuf::from(vec![1; RESPONSE_BYTES]))
    };
    READ.serve(&node, read).unwrap();
    serve(&node, TestServer::new(Server::default())).unwrap();
    parent.send(node.address());
    parent.finish();
}
