//! More large requests than fit into the server.

use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{Address, ClusterTransport};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::cgroup::Cgroup;
use super::child::{Child, Parent};
use super::{MIB, bind, config};

const LIMIT_BYTES: u64 = 512 * MIB;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_clients_of_slow_handlers_fit_into_a_small_container() {
    let Some(cgroup) = Cgroup::with_limit(LIMIT_BYTES) else { return };
    let mut server = Child::start("requests::server", &cgroup);
    let address: Address = server.receive();

    let clients = Vec::from_iter((0..50).map(|_| bind(config(), &server.secret)));
    let request = Bytes::from(vec![1; 1 << 20]);
    let call = |client: &ClusterTransport| {
        client
            .peer(&address)
            .unwrap()
            .call_shared("put", request.clone())
            .within(Duration::from_secs(300))
    };
    let calls: JoinSet<_> = clients.iter().cycle().take(50 * 16).map(call).collect();
    let failure = calls.join_all().await.into_iter().find_map(Result::err);
    server.finish();
    assert_eq!(failure, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in a process of its own"]
async fn server() {
    let Some(parent) = Parent::of_this_process() else { return };
    let node = bind(config(), &parent.secret);
    assert_eq!(node.total_memory(), LIMIT_BYTES / 2);
    let put = async |_, request: Bytes| {
        sleep(Duration::from_secs(4)).await;
        Ok::<_, String>(request.len().to_string())
    };
    node.on_call_bytes("put", put).unwrap();
    parent.send(node.address());
    parent.finish();
}
