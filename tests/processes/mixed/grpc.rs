//! The commands of `node.rs` for all four kinds of gRPC.

use cluster_quic::tonic::Channel;
use cluster_quic::{ClusterTransport, Peer};
use futures_util::{TryStreamExt, stream};
use interop::{Message, Server, TestClient, TestServer};
use tonic::{Code, Streaming};

/// In bytes. Together they exceed the first window of a stream and of a feed.
const SIZES: [u64; 5] = [0, 100, 70_000, 1_500_000, 9];

pub(super) fn serve(node: &ClusterTransport) {
    cluster_quic::tonic::serve(node, TestServer::new(Server::default())).unwrap();
}

pub(super) async fn run(node: &ClusterTransport, peer: &Peer) {
    let mut client = TestClient::new(Channel::new(node, peer.address()));
    let total: u64 = SIZES.iter().sum();
    let requests = || stream::iter(SIZES.map(|size| Message::new(size, &[size])));

    let unary = client.unary(Message::new(total, &SIZES)).await.unwrap();
    assert_eq!(unary.get_ref().payload.len() as u64, total);
    assert_eq!(client.upload(requests()).await.unwrap().get_ref().sizes, [total]);
    let duplex = client.duplex(requests()).await.unwrap();
    assert_eq!(sizes(duplex.into_inner()).await, Ok(SIZES.into()));

    // An unread stream holds up no other, and is cancelled when it is dropped.
    let endless = Message { repeats: true, ..Message::new(0, &SIZES) };
    let _unread = client.download(endless).await.unwrap();
    for (code, expected) in [(Code::Ok, Ok(SIZES.into())), (Code::DataLoss, Err(Code::DataLoss))] {
        let request = Message { code: code.into(), sleep_ms: 20, ..Message::new(0, &SIZES) };
        assert_eq!(sizes(client.download(request).await.unwrap().into_inner()).await, expected);
    }
}

async fn sizes(responses: Streaming<Message>) -> Result<Vec<u64>, Code> {
    let sizes = responses.map_ok(|response| response.payload.len() as u64);
    sizes.try_collect().await.map_err(|status| status.code())
}
