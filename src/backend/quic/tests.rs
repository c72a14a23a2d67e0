mod quinn_assumptions;

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::tasks::Tasks;
use super::timestamps::{Exchange, Timestamps};
use super::*;
use crate::backend::BackendLink;
use crate::identity::dev_certs::DevCa;

/// Connections wait while many others exchange hellos. A hostile member could make its own connection wait until its
/// certificate is no longer trusted.
#[tokio::test]
async fn a_connection_that_waited_through_a_renewal_is_made_with_the_new_identity() {
    let ca = DevCa::new("test").unwrap();
    let [old, new, other] = [(); 3].map(|()| ca.identity(&["127.0.0.1"]).unwrap());
    let config = Config::builder("test").build().unwrap();
    let (backend, own) = QuicBackend::bind(&config, &old).unwrap();
    let (dialler, _) = QuicBackend::bind(&config, &other).unwrap();
    let dialled = tokio::spawn({
        let own = own.clone();
        async move {
            dialler.dial(&own, &Route::default()).await.map(|link| (link.certificate(), dialler))
        }
    });
    let limit = Duration::from_secs(10);
    let waiting = timeout(limit, backend.endpoint().unwrap().accept()).await.unwrap().unwrap();
    backend.renew(&new).unwrap();
    let incoming = backend.take_in(waiting, None);
    let link = timeout(limit, incoming.complete()).await.unwrap().unwrap();
    let (shown, _dialler) = timeout(limit, dialled).await.unwrap().unwrap().unwrap();
    assert_eq!(shown, Some(new.certificate()));
    assert!(link.is_current());
}

#[tokio::test]
async fn other_tasks_run_while_many_dials_start() {
    let identity = DevCa::new("test").unwrap().identity(&["127.0.0.1"]).unwrap();
    let config = Config::builder("test").build().unwrap();
    let backend = Arc::new(QuicBackend::bind(&config, &identity).unwrap().0);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let peer = Address::new("test", "127.0.0.1", silent.local_addr().unwrap().port()).unwrap();
    for _ in 0..100 {
        let (backend, peer) = (Arc::clone(&backend), peer.clone());
        tokio::spawn(async move { backend.dial(&peer, &Route::default()).await.is_ok() });
    }
    let other = tokio::spawn(async move {
        let mut started = 0;
        while started < 100 {
            let now = backend.endpoint().unwrap().open_connections();
            assert!(now - started <= 16, "{} dials started in a row", now - started);
            started = now;
            tokio::task::yield_now().await;
        }
    });
    timeout(Duration::from_secs(10), other).await.unwrap().unwrap();
}

/// On a busy machine, a connection's task may not run between a stateless reset and the end of `close`.
#[test]
fn closing_with_an_unread_stateless_reset_frees_the_port_and_does_not_panic() {
    use tokio::runtime::Builder;

    let running = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (main, crashing) = (running(), running());
    // Runs the connection's task, and only within `block_on`.
    let starved = Builder::new_current_thread().enable_all().build().unwrap();
    let identity = DevCa::new("test").unwrap().identity(&["127.0.0.1"]).unwrap();
    let config = Config::builder("test").build().unwrap();
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let start_peer = || async {
        let socket = wrap_socket(socket.try_clone().unwrap(), &Arc::default()).unwrap();
        QuicBackend::on_socket(&config, &identity, (socket, None), Arc::default(), None, None)
            .unwrap()
            .0
    };
    let peer = crashing.block_on(start_peer()).endpoint().unwrap();
    let _accepted = crashing.spawn(async move { peer.accept().await.unwrap().await });
    let (backend, own) = main.block_on(async { QuicBackend::bind(&config, &identity).unwrap() });
    let endpoint = backend.endpoint().unwrap();
    let connection = starved.block_on(async {
        let (client, to) = (backend.client.read().clone(), socket.local_addr().unwrap());
        let connection = endpoint.connect_with(client, to, "127.0.0.1").unwrap().await.unwrap();
        until(|| connection.stats().frame_rx.new_connection_id > 0).await;
        until(|| connection.stats().frame_rx.handshake_done > 0).await;
        connection
    });
    drop(crashing);
    connection.send_datagram(vec![0; 100].into()).unwrap();
    starved.block_on(until(|| connection.stats().frame_tx.datagram > 0));
    let _restarted = main.block_on(start_peer());

    main.block_on(backend.close());
    let freed = std::net::UdpSocket::bind(("127.0.0.1", own.port()));
    starved.block_on(until(|| endpoint.open_connections() == 0));
    assert_eq!(connection.close_reason(), Some(quinn::ConnectionError::Reset));
    freed.unwrap();
}

/// The task that echoes runs in a runtime of its own, which is held up.
#[test]
fn an_echo_leaves_out_the_wait_for_other_tasks() {
    use tokio::runtime::Builder;

    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let (main, starved) = (runtime(), runtime());
    let identity = DevCa::new("test").unwrap().identity(&["127.0.0.1"]).unwrap();
    let config = Config::builder("test").build().unwrap();
    let bind = || main.block_on(async { QuicBackend::bind(&config, &identity).unwrap() });
    let ((dialler, _), (acceptor, own)) = (bind(), bind());
    let (ours, theirs) = main.block_on(async {
        let (client, to) = (dialler.client.read().clone(), ([127, 0, 0, 1], own.port()).into());
        let dial = dialler.endpoint().unwrap().connect_with(client, to, "127.0.0.1").unwrap();
        let accept = async { acceptor.endpoint().unwrap().accept().await.unwrap().await };
        tokio::try_join!(dial, accept).unwrap()
    });
    let (begin, timestamps) = (std::time::Instant::now(), Timestamps::default());
    let _exchange = starved.block_on(async {
        let shared = Arc::clone(&acceptor.common.ports.upgrade().unwrap().timestamps);
        Exchange::start(theirs.clone(), Arc::new(timestamps), shared)
    });
    ours.send_datagram(vec![0; 8].into()).unwrap();
    main.block_on(until(|| theirs.stats().frame_rx.datagram > 0));
    let arrived_by = begin.elapsed();
    std::thread::sleep(Duration::from_millis(1));
    starved.block_on(async { sleep(Duration::from_millis(1)).await });
    let echo = main.block_on(ours.read_datagram()).unwrap();
    let echoed = Duration::from_micros(u64::from_be_bytes(echo[8..].try_into().unwrap()));
    assert!(!echoed.is_zero() && echoed <= arrived_by, "{echoed:?}, {arrived_by:?}");
}

async fn until(condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(10), met).await.unwrap();
}
