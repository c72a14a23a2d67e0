//! Handlers of streams that go on after their stream, or pass it on.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ByteStream, ClusterTransport, Config, ConfigBuilder, Duplex, Peer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{MS, SECOND};

/// A client, a server, and the client's handle for the server. Both have 256 MiB.
fn pair(
    settings: fn(ConfigBuilder) -> ConfigBuilder,
) -> (ClusterTransport, ClusterTransport, Peer) {
    let simulation = Simulation::new(1, Link::new().delay(MS(1)));
    let config = settings(Config::builder("test").total_memory(256 << 20)).build().unwrap();
    let [client, server] =
        ["client", "server"].map(|host| simulation.start(config.clone(), host).unwrap());
    let peer = client.peer(server.address()).unwrap();
    (client, server, peer)
}

async fn upload(peer: Peer) -> io::Result<()> {
    let (_, mut writer) = peer.open_stream("job").await?.into_split();
    writer.write_all(&[1; 400]).await?;
    writer.shutdown().await
}

#[tokio::test(start_paused = true)]
async fn handlers_that_work_on_after_their_streams_hold_no_window() {
    let (_client, server, peer) = pair(|config| config);
    let work = async |mut stream: ByteStream| -> io::Result<()> {
        stream.read_to_end(&mut Vec::new()).await?;
        drop(stream);
        sleep(600 * SECOND).await;
        Ok(())
    };
    server.on_stream("job", work).unwrap();
    for _ in 0..10_000 {
        upload(peer.clone()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn uploads_without_a_response_wait_for_max_streams() {
    let (_client, server, peer) = pair(|config| config.max_streams(16));
    let store = async |mut stream: ByteStream| -> io::Result<()> {
        stream.read_to_end(&mut Vec::new()).await?;
        sleep(MS(10)).await;
        Ok(())
    };
    server.on_stream("job", store).unwrap();
    let uploads: JoinSet<_> = (0..10_000).map(|_| upload(peer.clone())).collect();
    assert!(uploads.join_all().await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_the_worker_to_which_uploads_were_passed_on() {
    let (_client, server, peer) = pair(|config| config);
    let (queue, mut jobs) = mpsc::unbounded_channel::<ByteStream>();
    server
        .on_stream("job", move |stream| {
            ready(queue.send(stream).map_err(|_| "the worker has ended"))
        })
        .unwrap();
    let stored = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&stored);
    tokio::spawn(async move {
        while let Some(mut stream) = jobs.recv().await {
            stream.read_to_end(&mut Vec::new()).await.unwrap();
            sleep(4 * SECOND).await;
            counter.fetch_add(1, Relaxed);
        }
    });
    for _ in 0..12 {
        upload(peer.clone()).await.unwrap();
    }
    assert!(server.shutdown(120 * SECOND).await.is_clean());
    assert_eq!(stored.load(Relaxed), 12);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_the_worker_to_which_duplex_streams_were_passed_on() {
    const JOB: Duplex<(), u32, ()> = Duplex::new("job");
    let (client, server, _) = pair(|config| config);
    let (queue, mut jobs) = mpsc::unbounded_channel();
    JOB.serve(&server, move |_, (), items, sender| {
        ready(queue.send((items, sender)).map_err(|_| "the worker has ended".into()))
    })
    .unwrap();
    let stored = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&stored);
    tokio::spawn(async move {
        while let Some((mut items, _sender)) = jobs.recv().await {
            while let Some(Ok(_)) = items.recv().await {
                sleep(4 * SECOND).await;
                counter.fetch_add(1, Relaxed);
            }
        }
    });
    // The last job waits for 44 s. Its items then fit one read, and take minutes.
    for count in [1; 11].into_iter().chain([100]) {
        let (mut sender, _) = JOB.open(&client, server.address(), &()).await.unwrap();
        for item in 0..count {
            sender.send(&item).await.unwrap();
        }
        sender.finish().await.unwrap();
    }
    assert!(server.shutdown(600 * SECOND).await.is_clean());
    assert_eq!(stored.load(Relaxed), 111);
}
