//! A peer that speaks an invented later version of the protocol, with things that this version does not know.

use cluster_quic::Event;
use kit::ed25519::{Ca, Claims};
use kit::raw::{self, ALPN, TELL, framed};
use kit::seeds::simulate;
use quinn::{ConnectionError, RecvStream};
use tokio::time::timeout;

use super::SECS;
use super::strangers::{hello, lone};
use crate::cluster::{CheckedCluster, socket_address};
use crate::sink::{Record, tell};

const GOSSIP: u8 = 1;
/// A control message, a lane, a frame and a reason that this version does not know.
const LATER: u8 = 200;

/// Reads the node's control lane until `bytes` have come, and returns everything up to them.
async fn read_until(control: &mut RecvStream, bytes: &[u8]) -> Vec<u8> {
    let mut heard = Vec::new();
    while !heard.ends_with(bytes) {
        let mut byte = [0];
        let read = timeout(SECS(10), control.read_exact(&mut byte)).await;
        read.expect("the message comes").unwrap();
        heard.extend(byte);
    }
    heard
}

#[test]
fn a_later_version_and_this_one_use_what_both_know() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let mut events = world.nodes[0].life().transport().events();
        let certificate = ca.issue(&Claims::default());
        let (network, versions) = (world.network().clone(), format!("cluster-quic/2 {ALPN}"));
        let (from, to) = (socket_address(1), socket_address(0));
        let (_endpoint, connected) =
            raw::dial(&network, from, to, &ca, Some(&certificate), &versions).await;
        let connection = connected.unwrap();

        // The greeting has an extension, and an unknown message comes after it.
        let mut control = connection.open_uni().await.unwrap();
        let mut hello = hello(&world);
        hello.extensions.push((40_000, b"later".to_vec()));
        let greeting = raw::greeting(&hello);
        control.write_all(&greeting).await.unwrap();
        control.write_all(&framed(&[LATER, 1, 2, 3])).await.unwrap();
        let up = |world: &CheckedCluster| world.is_connected(0, 1);
        world.until("they associate", SECS(5), up).await;

        // The node stops the unknown lane alone.
        let mut lane = connection.open_uni().await.unwrap();
        lane.write_all(&raw::stream(LATER, &framed(b"later"))).await.unwrap();
        let stopped = timeout(SECS(5), lane.stopped()).await.expect("it is stopped");
        assert!(stopped.unwrap().is_some());

        // An unknown frame in a tell lane and one in the gossip lane, each before a good one.
        let unknown = framed(&[LATER, 1, 2]);
        let record = Record { from: 1, incarnation: 5, target: 0, number: 0 };
        let tells = [&unknown[..], &raw::tell_frame(tell(record, 32))].concat();
        raw::write(&connection, &raw::stream(TELL, &tells)).await;
        let checksum = framed(&[&[250][..], &0x15bd_ac4e_65df_45c9_u64.to_be_bytes()].concat());
        let gossip = [&unknown[..], &checksum, &framed(&[0, 5, 1, 0, 0])].concat();
        raw::write(&connection, &raw::stream(GOSSIP, &gossip)).await;
        let stats = |world: &CheckedCluster| world.nodes[0].life().stats(1);
        let arrived = |world: &CheckedCluster| {
            world.nodes[0].life().sink.total() == 1 && stats(world).gossip_received == 2
        };
        world.until("what both know arrives", SECS(5), arrived).await;
        let received = stats(&world);
        assert_eq!((received.gossip_refused, received.tells_received().refused_frames), (1, 1));
        let mut refused = Vec::new();
        while refused.len() < 2 {
            match events.recv().await.unwrap() {
                Event::FrameRefused { lane, .. } => refused.push(lane.to_string()),
                Event::PeerDown { reason, .. } => panic!("{reason}"),
                _ => {}
            }
        }
        refused.sort();
        assert_eq!(refused, ["gossip", "tell 0"]);

        // The node says that it has lost one tell, before it acknowledges both.
        let mut theirs = connection.accept_uni().await.unwrap();
        let failed = framed(&[4, TELL, 1, unknown.len() as u8]);
        let heard = read_until(&mut theirs, &raw::ack(TELL, 2)).await;
        assert!(heard.windows(failed.len()).any(|bytes| bytes == failed), "{heard:?}");

        // A goodbye for an unknown reason is a goodbye.
        assert!(connection.close_reason().is_none());
        control.write_all(&framed(&[3, 9])).await.unwrap();
        match timeout(SECS(5), connection.closed()).await.expect("the node answers") {
            ConnectionError::ApplicationClosed(close) => assert_eq!(close.error_code, 0_u32.into()),
            other => panic!("{other}"),
        }
    });
}
