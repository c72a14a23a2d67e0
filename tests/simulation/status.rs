//! Errors that travel, and what an error says about its cause.

use std::time::Duration;

use cluster_quic::errors::Side;
use cluster_quic::status::{Code, Status};
use cluster_quic::{
    ClusterTransport, Config, Duplex, Feed, InProcessNetwork, Method, MethodError, Upload,
};
use futures_util::stream;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

fn nodes() -> [ClusterTransport; 3] {
    let (network, config) =
        (InProcessNetwork::with_seed(1), Config::builder("test").build().unwrap());
    ["a", "b", "c"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap())
}

fn gone() -> Status {
    Status::new(Code::NotFound, "gone\n")
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_handler_signs_its_status() {
    const CALL: Method<(), (), Status> = Method::new("call");
    const FEED: Feed<bool, (), Status> = Feed::new("feed");
    const UPLOAD: Upload<(), (), (), Status> = Upload::new("upload");
    const DUPLEX: Duplex<bool, (), (), Status> = Duplex::new("duplex");
    let [a, b, _] = nodes();
    CALL.serve(&b, async |_, ()| Err(gone())).unwrap();
    let feed =
        async |_, at_once| if at_once { Err(gone()) } else { Ok(stream::iter([Err(gone())])) };
    FEED.serve_fallible(&b, feed).unwrap();
    UPLOAD.serve(&b, async |_, (), mut items| Ok(items.recv().await.ok_or_else(gone)??)).unwrap();
    DUPLEX
        .serve(
            &b,
            async |_, returns, _, out| {
                if returns { Err(gone()) } else { Ok(out.fail(&gone()).await?) }
            },
        )
        .unwrap();
    let to = b.address();
    for from in [&a, &b] {
        let duplex = async |returns| DUPLEX.open(from, to, &returns).await?.1.recv().await.unwrap();
        for error in [
            CALL.call(from, to, &()).await,
            FEED.subscribe(from, to, &true).await.map(drop),
            FEED.subscribe(from, to, &false).await.unwrap().recv().await.unwrap(),
            UPLOAD.open(from, to, &()).await.unwrap().finish().await,
            duplex(true).await,
            duplex(false).await,
        ] {
            let status = Status::from(error.unwrap_err());
            assert_eq!(status.to_string(), r"NotFound at akka.quic://test@b:1: gone\n");
        }
    }
    // It returns from the handler with the caller's address.
    let echoed = UPLOAD.open(&a, to, &()).await.unwrap().fail(&gone()).await;
    assert_eq!(Status::from(echoed.unwrap_err()).node.as_deref(), Some(a.address()));
}

#[tokio::test(start_paused = true)]
async fn nested_failure_names_the_caller_and_its_peer() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Own {
        Nested(Status),
    }
    const FRONT: Method<(), (), Own> = Method::new("front");
    const BACK: Method<(), ()> = Method::new("back");
    let [a, b, c] = nodes();
    let front = async |(node, to), _, ()| {
        BACK.call(node, &to, &()).await.map_err(|e| Own::Nested(e.into()))
    };
    FRONT.serve_with(&b, (b.downgrade(), c.address().clone()), front).unwrap();
    let status = async || match FRONT.call(&a, b.address(), &()).await {
        Err(MethodError::Application(Own::Nested(status))) => status.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        status().await,
        "Unimplemented at akka.quic://test@b:1: `back`: the peer has no handler for calls of this name (peer akka.quic://test@c:1)"
    );
    BACK.serve(&c, async |_, ()| Err("plain".into())).unwrap();
    assert_eq!(status().await, "Unknown at akka.quic://test@b:1: plain");
}

#[test]
fn later_code_arrives_as_unknown() {
    let status = serde_json::from_str::<Status>(r#"{"code": "Later", "message": "m", "more": 1}"#);
    assert_eq!(status.unwrap(), Status::new(Code::Unknown, "m"));
}

#[tokio::test(start_paused = true)]
async fn error_says_which_node_is_shutting_down() {
    const SLOW: Method<(), ()> = Method::new("slow");
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    const FEED: Feed<(), ()> = Feed::new("feed");
    let [a, b, c] = nodes();
    SLOW.serve(&b, async |_, ()| {
        sleep(SECOND).await;
        Ok(())
    })
    .unwrap();
    let errors = async |from: &ClusterTransport, to: &ClusterTransport, side| {
        let to = to.address();
        for error in [
            SLOW.call(from, to, &()).fail_fast().await.unwrap_err(),
            UPLOAD.open(from, to, &()).fail_fast().await.unwrap_err(),
            FEED.subscribe(from, to, &()).fail_fast().await.unwrap_err(),
        ] {
            let MethodError::Call { shutting_down, peer, .. } = &error else { panic!("{error}") };
            assert_eq!((*shutting_down, peer.as_deref()), (Some(side), Some(to)), "{error}");
            assert_eq!(error.may_succeed_elsewhere(), side == Side::Peer);
        }
    };
    let drain = async {
        sleep(SECOND / 10).await;
        b.shutdown(5 * SECOND).await
    };
    let meanwhile = async {
        sleep(SECOND / 5).await;
        errors(&a, &b, Side::Peer).await;
        errors(&b, &b, Side::Us).await;
    };
    assert_eq!(tokio::join!(SLOW.call(&a, b.address(), &()), drain, meanwhile).0, Ok(()));
    sleep(SECOND / 10).await;
    errors(&a, &b, Side::Peer).await;
    errors(&b, &a, Side::Us).await;
    errors(&b, &c, Side::Us).await;
}
