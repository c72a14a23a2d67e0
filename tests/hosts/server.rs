//! A server with a method, a topic and a gRPC service, which can crash.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use cluster_quic::tonic::serve;
use cluster_quic::{Address, ClusterTransport, ConfigBuilder, Method, Topic};
use interop::TestServer;
use kit::hosts::Host;
use tokio::runtime::Runtime;

use crate::node::{PORT, bind, config};

/// Returns the server's address.
pub(crate) const WHO: Method<(), IpAddr> = Method::new("who");
pub(crate) const NOTE: Topic<()> = Topic::new("note");

pub(crate) fn address(ip: IpAddr) -> Address {
    Address::new("test", ip.to_string(), PORT).unwrap()
}

/// Dropping it closes its port without a goodbye, because the runtime goes first.
pub(crate) struct Server {
    pub(crate) runtime: Runtime,
    pub(crate) node: ClusterTransport,
    pub(crate) ip: IpAddr,
    pub(crate) notes: Arc<AtomicUsize>,
}

impl Server {
    pub(crate) fn start(host: &Host, ip: IpAddr) -> Self {
        Self::with_config(host, ip, config(ip))
    }

    pub(crate) fn with_config(host: &Host, ip: IpAddr, config: ConfigBuilder) -> Self {
        let (runtime, notes) = (host.runtime(), Arc::new(AtomicUsize::new(0)));
        let node = bind(&runtime, ip, config.defer_serving()).unwrap();
        WHO.serve(&node, move |_, ()| async move { Ok(ip) }).unwrap();
        let counted = Arc::clone(&notes);
        NOTE.serve(&node, move |_, ()| {
            counted.fetch_add(1, Relaxed);
            async {}
        })
        .unwrap();
        serve(&node, TestServer::new(interop::Server::default())).unwrap();
        node.start_serving();
        Self { runtime, node, ip, notes }
    }
}
