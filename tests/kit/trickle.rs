//! Seeded traffic that leaves many small chunks in a QUIC receiver that does not read.

use std::env;

use tokio::time::sleep;

use crate::random::Random;

/// Returns random numbers from the seed in `CLUSTER_QUIC_SEED`, or from a fixed one. Prints the seed.
pub fn seeded() -> Random {
    let seed = env::var("CLUSTER_QUIC_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    println!("CLUSTER_QUIC_SEED={seed}");
    Random::new(seed)
}

/// Waits for the next of about 220 messages a second, so that each travels in a packet of its own.
///
/// quinn merges the chunks that fill little of their packet, and keeps the others. This mix of sizes leaves it
/// few neighbours to merge.
pub async fn trickle(random: &mut Random) -> String {
    sleep(random.millis(3, 6)).await;
    let size = if random.chance(0.35) { random.between(230, 270) } else { random.between(10, 30) };
    let letter = char::from(b'a' + random.below(26) as u8);
    letter.to_string().repeat(size as usize)
}
