//! The commands of `node.rs` for context, interceptors, typed streams, large packets and TCP.

use cluster_quic::bench_support::large_packets_from;
use cluster_quic::errors::FlushError;
use cluster_quic::observability::LargePackets;
use cluster_quic::options::Tcp;
use cluster_quic::{
    CallContext, CallError, ClusterTransport, ConfigBuilder, Duplex, Method, MethodError, Peer,
    Topic, Upload,
};

use super::{DEADLINE, number, payload};

const WHO: Method<(), String> = Method::new("guarded/who");
const NOTE: Topic<String> = Topic::new("guarded/note");
const STORE: Upload<(), Vec<u8>, (String, u32)> = Upload::new("guarded/store");
const ECHO: Duplex<(), Vec<u8>, Vec<u8>> = Duplex::new("guarded/echo");

pub(super) fn configure(config: ConfigBuilder, carrier: &str) -> ConfigBuilder {
    match carrier {
        "tcp" => config.tcp(Tcp::Only),
        // The usual rate is beyond a test build on a busy host.
        "large-packets" => large_packets_from(config, 1e5),
        _ => config,
    }
}

fn user(from: &Peer) -> String {
    from.context().get("user").unwrap().into()
}

pub(super) fn serve(node: &ClusterTransport) {
    let guard = node.intercept_incoming(|request| async move {
        if request.name().starts_with("guarded/") && request.context().get("user").is_none() {
            return Err("no user");
        }
        let _ = request.proceed().await;
        Ok(())
    });
    let store = STORE.serve(node, |from, (), mut chunks| async move {
        let mut count = 0;
        while let Some(chunk) = chunks.recv().await {
            assert_eq!(number(&chunk?), count);
            count += 1;
        }
        Ok((user(&from), count))
    });
    let echo = ECHO.serve(node, |_, (), mut items, mut echoes| async move {
        while let Some(item) = items.recv().await {
            echoes.send(&item?).await?;
        }
        Ok(())
    });
    guard.and(store).and(echo).unwrap();
    node.on_stream("guarded/bytes", |_| async { panic!("it was refused") as () }).unwrap();
    WHO.serve(node, |from, ()| async move { Ok(user(&from)) }).unwrap();
    NOTE.serve(node, |from, name| async move { assert_eq!(user(&from), name) }).unwrap();
}

pub(super) async fn run(command: &str, node: &ClusterTransport, peer: &Peer, count: u32) {
    let ada = &node.with_context(&CallContext::new().with("user", "Ada").unwrap().within(DEADLINE));
    match command {
        "context" => {
            assert_eq!(WHO.call(ada, peer, &()).await.unwrap(), "Ada");
            assert!(NOTE.broadcast(ada, [peer], &"Ada".into()).await.is_empty());
            let call = WHO.call(node, peer, &()).await.err();
            for error in [call, STORE.open(node, peer, &()).await.err()] {
                let Some(MethodError::Call { error, .. }) = error else { panic!("{error:?}") };
                assert_eq!(error, CallError::Refused("no user".into()));
            }
            let (returned, mut letters) = tokio::sync::mpsc::unbounded_channel();
            node.on_dead_letter(move |letter| returned.send(letter.is_unhandled()).unwrap())
                .unwrap();
            NOTE.tell(node, peer, &"nobody".into()).unwrap();
            assert!(matches!(peer.flush().await, Err(FlushError::Lost { frames: 1 })));
            assert_eq!(letters.recv().await, Some(true));
            let refused = peer.open_stream("guarded/bytes").await.unwrap();
            let error =
                tokio::io::copy(&mut { refused }, &mut tokio::io::sink()).await.unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::PermissionDenied);
        }
        "typed-streams" => {
            let mut upload = STORE.open(ada, peer, &()).await.unwrap();
            let (mut items, mut echoes) = ECHO.open(ada, peer, &()).await.unwrap();
            for n in 0..count {
                let chunk = payload(n, 10_000 * n as usize);
                upload.send(&chunk).await.unwrap();
                items.send(&chunk).await.unwrap();
                assert!(echoes.recv().await.unwrap().unwrap() == chunk);
            }
            assert_eq!(upload.finish().await.unwrap(), ("Ada".into(), count));
            items.finish().await.unwrap();
            assert!(echoes.recv().await.is_none());
        }
        _ => {
            // An acceptor may have no link yet when its dialler has.
            let in_use =
                || peer.stats().link.is_some_and(|link| link.large_packets == LargePackets::InUse);
            // The last round starts with large packets.
            for n in 0.. {
                let began_large = in_use();
                super::stream(peer.clone(), n).await;
                if began_large {
                    break;
                }
            }
        }
    }
}
