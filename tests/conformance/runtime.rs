//! A node whose runtime is dropped, as seen from another runtime.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use cluster_quic::{Address, ByteStream, ClusterTransport, Feed, Method, Received, RemoteTell};
use futures_util::stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::harness::Net;

const NEVER: Duration = Duration::from_secs(3600);
const SILENT: Feed<(), ()> = Feed::new("silent");
const UNANSWERED: Method<(), ()> = Method::new("unanswered");

/// Returns whether it has failed.
type Operation = Pin<Box<dyn Future<Output = bool> + Send>>;

fn serve(node: &ClusterTransport) {
    node.on_stream("idle", |stream: ByteStream| async move {
        let _stream = stream;
        pending::<()>().await;
    })
    .unwrap();
    node.on_tell(|_: Received| pending::<()>()).unwrap();
    SILENT.serve(node, |_, ()| async { Ok(stream::pending()) }).unwrap();
    UNANSWERED.serve(node, |_, ()| pending()).unwrap();
}

/// One of each operation. None ends while the node runs.
async fn operations(
    a: &ClusterTransport,
    b: &Address,
    nobody: &Address,
) -> Vec<(&'static str, Operation)> {
    let (peer, absent) = (a.peer(b).unwrap(), a.peer(nobody).unwrap());
    let open = async || peer.open_stream("idle").await.unwrap();
    let mut all = Vec::new();
    let mut add = |name, operation: Operation| all.push((name, operation));

    let mut stream = open().await;
    add("read", Box::pin(async move { stream.read(&mut [0]).await.is_err() }));
    let mut stream = open().await;
    add("write", Box::pin(async move { stream.write_all(&vec![0; 8 << 20]).await.is_err() }));
    for half_closed in [false, true] {
        let mut stream = open().await;
        if half_closed {
            stream.shutdown().await.unwrap();
        }
        let closed = async move {
            stream.closed().await;
            stream.write_all(b"x").await.is_err()
                && (half_closed || stream.shutdown().await.is_err())
        };
        add("closed, then write and shutdown", Box::pin(closed));
    }
    let mut stream = open().await;
    let shutdown = async move {
        stream.shutting_down().await;
        stream.read(&mut [0]).await.is_err() && stream.shutdown().await.is_err()
    };
    add("shutting_down", Box::pin(shutdown));

    for to in [b, a.address(), nobody] {
        let call = UNANSWERED.call(a, to, &()).within(NEVER);
        add("call", Box::pin(async move { call.await.is_err() }));
    }
    for to in [b, a.address()] {
        let mut items = SILENT.subscribe(a, to, &()).await.unwrap();
        add("recv", Box::pin(async move { matches!(items.recv().await, Some(Err(_))) }));
    }
    let (node, to) = (a.clone(), nobody.clone());
    add("subscribe", Box::pin(async move { SILENT.subscribe(&node, &to, &()).await.is_err() }));
    let to = absent.clone();
    add("open_stream", Box::pin(async move { to.open_stream("idle").await.is_err() }));
    add("connect", Box::pin(async move { absent.connect().await.is_err() }));
    let tells = async move {
        while peer.tell_when_ready(RemoteTell::new("/a", "", vec![0; 1 << 20])).await.is_ok() {}
        true
    };
    add("tell_when_ready", Box::pin(tells));
    all
}

pub(crate) async fn every_operation_fails_when_the_runtime_is_dropped(net: impl Net) {
    let nobody = net.nobody();
    for (n, (threads, begun)) in [(0, true), (0, false), (2, true), (2, false)].iter().enumerate() {
        let b = net.node(&format!("b{n}"), |c| c);
        let runtime = match threads {
            0 => Builder::new_current_thread().enable_all().build().unwrap(),
            _ => Builder::new_multi_thread().worker_threads(*threads).enable_all().build().unwrap(),
        };
        let a = {
            let _entered = runtime.enter();
            net.node(&format!("a{n}"), |c| c)
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || drop(runtime.block_on(stopped)));
        serve(&a);
        serve(&b);
        let mut all = operations(&a, b.address(), &nobody).await;
        if *begun {
            let peer = a.peer(b.address()).unwrap();
            peer.tell(RemoteTell::new("/b", "", "")).unwrap();
            all.push(("flush", Box::pin(async move { peer.flush().await.is_err() })));
            let spawn = |(name, operation): (_, Operation)| {
                let task = tokio::spawn(operation);
                (name, Box::pin(async { task.await.unwrap() }) as Operation)
            };
            all = all.into_iter().map(spawn).collect();
            sleep(Duration::from_millis(100)).await;
        }
        drop(stop);
        thread.join().unwrap();
        for (name, operation) in all {
            let failed = timeout(Duration::from_secs(5), operation).await;
            assert_eq!(failed, Ok(true), "{name}, {threads} threads, begun: {begun}");
        }
    }
}
