//! Row 8: a peer's packets suddenly come from another port.

use cluster_quic::simulation::unstable::Pipe;
use kit::seeds::{over_seeds, simulate};
use tokio::time::sleep;

use super::{IDLE, MS, SECS, associated, pair};
use crate::cluster::socket_address;

/// Changes the port of node `n` after node 0 has dialled node 1. If `forwarded` is set, packets to the old port
/// still arrive. Returns how long it took until all tells were acknowledged, and the number of associations.
fn rebound(n: usize, forwarded: bool) -> (std::time::Duration, u64) {
    simulate(async || {
        let mut world = pair(8, Pipe { delay: MS(10), ..Pipe::default() });
        associated(&mut world).await;
        world.network().rebind(socket_address(n), ([127, 0, 0, 1], 20_000).into(), forwarded);
        for _ in 0..10 {
            world.tell(0, 1, 10, 100);
            world.tell(1, 0, 10, 100);
            sleep(MS(20)).await;
            world.check();
        }
        let took = world.quiet(SECS(60)).await;
        world.all_acknowledged();
        let associations = world.associations(0, 1).max(world.associations(1, 0));
        println!(
            "row 8: port of node {n} changed, old one {}: through {took:?} later, {associations} \
             associations",
            if forwarded { "forwarded" } else { "gone" }
        );
        (took, associations)
    })
}

#[test]
fn row_08_a_dialler_whose_port_changes_migrates() {
    for forwarded in [true, false] {
        let (took, associations) = rebound(0, forwarded);
        assert_eq!(associations, 1, "the connection migrates");
        assert!(took <= SECS(1), "{took:?}");
    }
}

/// A QUIC client does not follow a server to another port. So the connection times out, and the node whose port
/// has changed dials.
#[test]
fn row_08_an_acceptor_whose_port_changes_reconnects() {
    for forwarded in [true, false] {
        let (took, associations) = rebound(1, forwarded);
        assert_eq!(associations, 2);
        // The idle timeout, and a dial of the other node, if only one of them can dial.
        assert!(took <= IDLE + SECS(6), "{took:?}");
    }
}

/// Nobody can reach the advertised address of one node, so only that node can dial. Both try.
#[test]
fn row_08_of_two_nodes_that_dial_one_behind_a_translation_associates() {
    for hidden in [0, 1] {
        let name = "row_08_of_two_nodes_that_dial_one_behind_a_translation_associates";
        let run = |seed| {
            simulate(async || {
                let mut world = pair(seed, Pipe { delay: MS(10), ..Pipe::default() });
                let public = ([127, 0, 0, 1], 20_000).into();
                world.network().rebind(socket_address(hidden), public, false);
                world.tell(0, 1, 10, 100);
                sleep(MS(seed)).await;
                world.tell(1, 0, 10, 100);
                let took = world.quiet(SECS(60)).await;
                world.all_acknowledged();
                took
            })
        };
        let mut times = over_seeds(name, 50, run, |_| String::new());
        times.sort();
        let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
        println!("row 8: nobody can dial node {hidden}: through in {median:?}, {worst:?} at worst");
        // If both dial, the node with the lesser address should win. The other one waits for its dial, which may
        // never come.
        assert!(worst <= SECS(6), "{worst:?}");
    }
}
