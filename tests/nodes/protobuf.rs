//! prost's messages in each kind of declaration.

use bytes::Bytes;
use cluster_quic::protobuf::Proto;
use cluster_quic::{
    CallError, ClusterTransport, Config, Duplex, Feed, GossipTopic, InProcessNetwork, Method,
    MethodError, Topic, Upload,
};
use futures_util::stream;
use serde_bytes::ByteBuf;

#[derive(Clone, PartialEq, prost::Message)]
struct Item {
    #[prost(uint32, tag = "1")]
    id: u32,
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

type Message = Proto<Item>;

const ECHO: Method<Message, Message, Message> = Method::new("echo");

fn nodes() -> [ClusterTransport; 2] {
    let (network, config) = (InProcessNetwork::new(), Config::builder("test").build().unwrap());
    let nodes = ["a", "b"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    ECHO.serve(&nodes[1], async |_, item| if item.id > 0 { Ok(item) } else { Err(item) }).unwrap();
    nodes
}

#[tokio::test(start_paused = true)]
async fn every_declaration_carries_them() {
    const FEED: Feed<Message, Message> = Feed::new("feed");
    const UPLOAD: Upload<Message, Message, Message> = Upload::new("upload");
    const DUPLEX: Duplex<Message, Message, Message> = Duplex::new("duplex");
    const TOPIC: Topic<Message> = Topic::new("topic");
    const GOSSIP: GossipTopic<Message> = GossipTopic::new("gossip");
    let [a, b] = nodes();
    let (to, (heard, mut messages)) = (b.address(), tokio::sync::mpsc::unbounded_channel());
    FEED.serve(&b, async |_, item| Ok(stream::iter([item]))).unwrap();
    UPLOAD.serve(&b, async |_, _, mut items| Ok(items.recv().await.unwrap()?)).unwrap();
    DUPLEX.serve(&b, async |_, item, _, mut out| Ok(out.send(&item).await?)).unwrap();
    TOPIC.serve_with(&b, heard.clone(), async |heard, _, item| heard.send(item)).unwrap();
    GOSSIP.serve(&b, move |_, item| heard.send(item).unwrap()).unwrap();
    for len in [0, 60_000, 200_000] {
        let (item, empty) = (Proto(Item { id: 7, data: vec![9; len].into() }), Proto::default());
        let request = if len < 64_000 { &item } else { &empty };
        assert!(ECHO.call(&a, to, &item).await.unwrap() == item);
        assert!(
            FEED.subscribe(&a, to, request).await.unwrap().recv().await
                == Some(Ok(request.clone()))
        );
        assert!(
            DUPLEX.open(&a, to, request).await.unwrap().1.recv().await == Some(Ok(request.clone()))
        );
        let mut upload = UPLOAD.open(&a, to, &empty).await.unwrap();
        upload.send(&item).await.unwrap();
        assert!(upload.finish().await.unwrap() == item);
        TOPIC.tell(&a, to, &item).and(GOSSIP.send(&a, to, &item)).unwrap();
        assert!(messages.recv().await.unwrap() == item && messages.recv().await.unwrap() == item);
        assert_eq!(ECHO.call(&a, to, &empty).await, Err(MethodError::Application(empty)));
    }
}

#[tokio::test(start_paused = true)]
async fn the_encoding_is_protobuf_s() {
    const RAW: Method<ByteBuf, ByteBuf> = Method::new("echo");
    let [a, b] = nodes();
    let call = |bytes: &[u8]| RAW.call(&a, b.address(), &ByteBuf::from(bytes));
    // Field 1 is 150, and the unknown field 3 is dropped.
    assert_eq!(call(&[0x08, 0x96, 0x01, 0x18, 0x01]).await.unwrap(), [0x08, 0x96, 0x01]);
    let error = call(&[0x12, 0x05]).await.unwrap_err();
    let MethodError::Call { error: CallError::QuestionRefused(text), .. } = error else {
        panic!("{error}")
    };
    assert!(text.contains("Protobuf"), "{text}");
}
