use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::timeout;

use super::*;
use crate::backend::quic::QuicBackend;
use crate::backend::{Backend, Incoming, LaneReader, LaneWriter};
use crate::config::Config;
use crate::identity::dev_certs::DevCa;

const LIMIT: Duration = Duration::from_secs(20);

/// A peer that gives up a connection resets its lanes first, and closes the connection a little later. In
/// between a read must wait, also after an earlier read was dropped.
#[tokio::test]
async fn a_read_of_a_reset_lane_waits_until_the_connection_is_closed() {
    let identity = DevCa::new("test").unwrap().identity(&["127.0.0.1"]).unwrap();
    let node = || {
        let config = Config::builder("sys").build().unwrap();
        QuicBackend::bind(&config, &identity).unwrap()
    };
    let ((a, _), (b, bound)) = (node(), node());
    let to = Address::new("sys", "127.0.0.1", bound.port()).unwrap();
    let accepted = async { b.accept().await.unwrap().complete().await.unwrap() };
    let route = Default::default();
    let (ours, theirs) = tokio::join!(a.dial(&to, &route), accepted);
    let ours = ours.unwrap();
    let mut writer = ours.open_lane(Lane::Tell(0)).await.unwrap();
    writer.write(Bytes::from_static(b"half a fr")).await.unwrap();
    let mut reader = theirs.accept_lane().await.unwrap();
    let mut chunks = Vec::new();
    assert_eq!(timeout(LIMIT, reader.read(&mut chunks)).await.unwrap(), Ok(true));
    // Dropping a writer that has not finished resets its lane.
    drop(writer);
    let reset = async {
        while reader.stream.shared().ended().now_or_never().is_none() {
            let read = timeout(Duration::from_millis(1), reader.read(&mut chunks)).await;
            assert!(read.is_err(), "{read:?}");
        }
    };
    timeout(LIMIT, reset).await.expect("the reset arrives");
    let again = timeout(Duration::from_millis(1), reader.read(&mut chunks)).await;
    assert!(again.is_err(), "{again:?}");
    ours.close(&AssociationError::Disconnected);
    let end = timeout(LIMIT, reader.read(&mut chunks)).await.expect("closed");
    assert_eq!(end, Err(AssociationError::Disconnected));
    assert_eq!(chunks.concat(), b"half a fr");
}
