//! Waiting for a condition.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Longer than anything takes, so a test that waits longer has failed. The slowest is a crowd of 256 nodes: beside
/// thirty other programs it needs a minute.
pub const LIMIT: Duration = Duration::from_secs(180);

/// Waits until a condition is true for which there is no event. Returns how long that took.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) -> Duration {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        sleep(Duration::from_millis(1)).await;
    }
    begin.elapsed()
}
