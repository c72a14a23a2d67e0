//! The commands of `node.rs` for batches, groups, `Status` and a node's context.

use cluster_quic::bench_support::batches_sent;
use cluster_quic::group::Group;
use cluster_quic::status::{Code, Status};
use cluster_quic::{CallContext, ClusterTransport, Method, Peer};
use futures_util::future::join_all;

use super::{DEADLINE, payload};

const FETCH: Method<(u32, usize), Vec<u8>> = Method::new("groups/fetch");
const BULK: Method<(u32, usize), Vec<u8>> = Method::new("groups/bulk");
/// Succeeds only at the node that takes itself for the owner of the key.
const OWNED: Method<String, (), Status> = Method::new("groups/owned");
const TOKEN: Method<(), Option<String>> = Method::new("groups/token");

fn pair(node: &ClusterTransport, peer: &Peer) -> Group {
    Group::new(node, [node.address(), peer.address()])
}

pub(super) fn serve(node: &ClusterTransport) {
    for method in [FETCH, BULK] {
        method.serve(node, async |_, (n, len)| Ok(payload(n, len))).unwrap();
    }
    let owned = OWNED.serve_with(node, node.downgrade(), async |node, from, key| {
        let node = node.upgrade().unwrap();
        let is_own = pair(&node, &from).owners(&key, 1).members()[0] == *node.address();
        is_own.then_some(()).ok_or(Status::new(Code::NotFound, key))
    });
    owned.unwrap();
    TOKEN.serve(node, async |from, ()| Ok(from.context().get("token").map(Into::into))).unwrap();
}

pub(super) async fn run(command: &str, node: &ClusterTransport, peer: &Peer) {
    match command {
        "batches" => {
            let fetch = async |method: Method<_, Vec<u8>>, n, len| {
                let response = method.call(node, peer, &(n, len)).within(DEADLINE).await;
                assert!(response.unwrap() == payload(n, len));
            };
            // A busy host makes the path look too slow for batches now and then.
            while batches_sent(peer) < 5 {
                // Responses leave their batch if they are large, or if there is a backlog.
                let small = join_all((0..8).map(|n| fetch(FETCH, n, 300)));
                tokio::join!(fetch(BULK, 0, 200_000), small);
                for _ in 0..20 {
                    join_all((0..4).map(|n| fetch(BULK, n, 0))).await;
                }
            }
        }
        "group" => {
            let group = pair(node, peer);
            assert_eq!(group.quorum(2, FETCH, &(7, 0)).within(DEADLINE).await.unwrap().len(), 2);
            for key in (0..40).map(|n| format!("key {n}")) {
                let owner = group.owners(&key, 1);
                owner.any(OWNED, &key).within(DEADLINE).await.unwrap();
                if owner.members()[0] == *node.address() {
                    let status = Status::from(OWNED.call(node, peer, &key).await.unwrap_err());
                    assert_eq!(
                        (status.code, status.node.as_deref()),
                        (Code::NotFound, Some(peer.address()))
                    );
                }
            }
        }
        _ => {
            for token in ["first", "second"] {
                node.set_context(&CallContext::new().with("token", token).unwrap()).unwrap();
                assert_eq!(TOKEN.call(node, peer, &()).await, Ok(Some(token.into())));
            }
        }
    }
}
