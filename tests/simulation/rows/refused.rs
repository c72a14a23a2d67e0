//! Row 19, a member that says that another connection replaces this one, but never makes it.

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Events;
use cluster_quic::{Event, Incarnation};
use kit::ed25519::{Ca, Claims};
use kit::raw::{self, ALPN, Hello};
use kit::seeds::simulate;
use tokio::time::timeout;

use super::strangers::{hello, lone};
use super::{MS, SECS};
use crate::cluster::socket_address;

async fn next(events: &mut Events) -> Event {
    timeout(SECS(10), events.recv()).await.expect("an event").expect("the node lives")
}

/// Returns why the node says that the member is down.
async fn down(quarantine: bool) -> AssociationError {
    let ca = Ca::new();
    let mut world = lone(&ca);
    let node = world.nodes[0].life();
    let (peer, mut events) = (node.peer(1).clone(), node.transport().events());
    let certificate = ca.issue(&Claims::default());
    let (from, to) = (socket_address(1), socket_address(0));
    let (_endpoint, connected) =
        raw::dial(world.network(), from, to, &ca, Some(&certificate), ALPN).await;
    let connection = connected.unwrap();
    raw::greet(&connection, &Hello { incarnation: 100, ..hello(&world) }).await;
    assert!(matches!(next(&mut events).await, Event::PeerUp { .. }));
    connection.close(2_u32.into(), b"");
    if quarantine {
        while peer.is_connected() {
            tokio::time::sleep(MS(1)).await;
        }
        peer.quarantine(Incarnation(100));
        assert!(matches!(next(&mut events).await, Event::PeerQuarantined { .. }));
    }
    let event = next(&mut events).await;
    let Event::PeerDown { reason, .. } = event else { panic!("{event:?}") };
    if !quarantine {
        assert!(matches!(next(&mut events).await, Event::DialFailed { .. }));
    }
    world.kill(0);
    reason
}

#[test]
fn row_19_a_promise_of_another_connection_that_is_not_kept_ends_the_association() {
    simulate(async || {
        let reason = down(false).await;
        assert!(matches!(reason, AssociationError::NoAnswer(_)), "{reason}");
        assert_eq!(down(true).await, AssociationError::Quarantined);
    });
}
