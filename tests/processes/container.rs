//! Nodes without settings stay within the limit of their cgroup.
//!
//! Each test runs an ignored test of this binary as a child process, in a memory cgroup that it creates below its own. The kernel
//! kills a child that exceeds the limit. Where no such cgroup can be created, the test prints why and passes.

mod cgroup;
mod channels;
mod child;
mod clients;
mod limits;
mod requests;
mod responses;

use cluster_quic::tonic::Endpoint;
use cluster_quic::{Address, ClusterSecret, ClusterTransport, Config};

const MIB: u64 = 1 << 20;

fn config() -> Config {
    Config::builder("container").build().unwrap()
}

fn bind(config: Config, secret: &ClusterSecret) -> ClusterTransport {
    let identity = secret.identity(&config).unwrap();
    ClusterTransport::bind(config, &identity).unwrap()
}

/// Each of its channels is a plain client with a node of its own.
fn endpoint(server: &Address, secret: &ClusterSecret) -> Endpoint {
    Endpoint::new(format!("{}:{}", server.host(), server.port())).unwrap().credentials(secret)
}
