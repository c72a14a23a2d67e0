use std::time::Duration;

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Config, Method};

const DOUBLE: Method<u32, u32> = Method::new("double");

#[tokio::test(start_paused = true)]
async fn survives_partition_and_crash() {
    let simulation = Simulation::new(7, Link::new().delay(Duration::from_millis(20)).loss(0.01));
    let start = |host| {
        let node = simulation.start(Config::builder("demo").build().unwrap(), host).unwrap();
        DOUBLE.serve(&node, |_from, n| async move { Ok(2 * n) }).unwrap();
        node
    };
    let [a, b, c] = ["a", "b", "c"].map(start);
    let double = |from| DOUBLE.call(from, c.address(), &21);

    simulation.partition(a.address(), c.address());
    double(&a).await.unwrap_err(); // Ten seconds pass at once.
    assert_eq!(double(&b).await.unwrap(), 42);

    simulation.heal(a.address(), c.address());
    simulation.crash(c.address());
    let _restarted = start("c");
    assert_eq!(double(&a).await.unwrap(), 42);
}
