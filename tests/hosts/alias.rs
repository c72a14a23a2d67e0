//! A plain gRPC client knows its server only by a name that no certificate has.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use cluster_quic::tonic::{Endpoint, serve};
use cluster_quic::{ClusterSecret, ClusterTransport};
use interop::{Message, Server, TestClient, TestServer};
use kit::site::{SEED_NAME, Site};

use crate::node::{PORT, config};

/// Makes an RPC for each line of its input, and repeats it once if the server is unavailable.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "started by the test below"]
async fn client() {
    let Ok(secret) = std::env::var("CLIENT_SECRET") else { return };
    let endpoint = Endpoint::new(format!("http://{SEED_NAME}:{PORT}")).unwrap();
    let mut client = TestClient::new(
        endpoint.credentials(&secret.parse::<ClusterSecret>().unwrap()).connect_lazy(),
    );
    for _ in std::io::stdin().lines() {
        if let Err(status) = client.unary(Message::default()).await {
            assert_eq!(status.code(), tonic::Code::Unavailable);
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            client.unary(Message::default()).await.unwrap();
        }
        println!("\nserved");
    }
}

#[test]
fn client_follows_its_server_to_new_addresses() {
    let Some(mut site) = Site::new(5) else { return };
    let secret = ClusterSecret::generate().unwrap();
    let mut command = site.command("alias::client");
    command.env("CLIENT_SECRET", &secret).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = site.hosts[0].1.spawn(&mut command);
    let mut lines = BufReader::new(client.0.stdout.take().unwrap()).lines();
    // The last two servers have the same name, which the client cannot resolve.
    for (n, name, crashes) in
        [(1, None, false), (2, None, true), (3, Some("a.test"), true), (4, Some("a.test"), false)]
    {
        let (ip, host) = site.hosts[n].clone();
        site.set_records(&format!("{ip} {SEED_NAME}\n"));
        let config =
            config(ip).advertise_host(name.map_or(ip.to_string(), Into::into)).build().unwrap();
        let identity = secret.parse::<ClusterSecret>().unwrap().identity(&config).unwrap();
        let runtime = host.runtime();
        let bind = async move { ClusterTransport::bind(config, &identity).unwrap() };
        let node = runtime.block_on(runtime.spawn(bind)).unwrap();
        serve(&node, TestServer::new(Server::default())).unwrap();
        writeln!(client.0.stdin.as_ref().unwrap()).unwrap();
        assert!(lines.any(|line| line.unwrap() == "served"), "server {n}");
        if crashes {
            host.set_firewall(&["meta l4proto udp reject"]);
            drop(runtime);
        } else {
            runtime.block_on(node.shutdown(kit::LIMIT));
        }
    }
}
