//! Many short-lived plain clients, a few at a time.

use cluster_quic::tonic::serve;
use futures_util::{StreamExt, TryStreamExt, stream};
use interop::{Message, Server, TestClient, TestServer};

use super::cgroup::Cgroup;
use super::child::{Child, Parent};
use super::{MIB, bind, config, endpoint};

/// Enough for the server, but not for 25 kB of each client.
const LIMIT_BYTES: u64 = 24 * MIB;
const CLIENTS: usize = 1000;
const AT_A_TIME: usize = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn departed_clients_do_not_fill_a_small_container() {
    let Some(cgroup) = Cgroup::with_limit(LIMIT_BYTES) else { return };
    let mut server = Child::start("clients::server", &cgroup);
    let endpoint = endpoint(&server.receive(), &server.secret);

    let visit = async |_| TestClient::new(endpoint.connect_lazy()).unary(Message::default()).await;
    let visits = stream::iter(0..CLIENTS).map(visit).buffer_unordered(AT_A_TIME);
    let outcome = visits.try_for_each(async |_| Ok(())).await;
    server.finish();
    outcome.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in a process of its own"]
async fn server() {
    let Some(parent) = Parent::of_this_process() else { return };
    let node = bind(config(), &parent.secret);
    serve(&node, TestServer::new(Server::default())).unwrap();
    parent.send(node.address());
    parent.finish();
}
