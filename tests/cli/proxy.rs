//! The CLI beside a gRPC server.

use std::io::{ErrorKind, Write};
use std::process::Command;

use cluster_quic::tonic::{serve, serve_routes};
use cluster_quic::{ClusterTransport, Config, DevCa};
use kit::Folder;

use crate::process::Running;
use crate::tool::run;

#[test]
fn grpcurl_uses_reflection_through_the_proxy() {
    let (dir, runtime) = (Folder::new(), tokio::runtime::Runtime::new().unwrap());
    let _entered = runtime.enter();
    let identity =
        DevCa::load_or_create(dir.join("certs")).unwrap().identity(&["127.0.0.1"]).unwrap();
    let node = ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    serve(&node, reflection.build_v1().unwrap()).unwrap();
    serve_routes(&node, tonic_health::server::health_reporter().1).unwrap();
    let address = format!("127.0.0.1:{}", node.address().port());
    run(&dir, &["list", &address]).expect(0).says(&["grpc (all other services)"]);
    run(&dir, &["call", &address, "/grpc.health.v1.Health/Check"])
        .expect(4)
        .says(&["cluster-quic proxy"]);
    run(&dir, &["proxy", "--help"]).says(&["every local user can act with its identity"]);

    let proxy = Running::start(&dir, &["proxy", &address, "--port", "0"]);
    proxy.until("its port", |out| out.contains("forwards"));
    let local = proxy.out().split(' ').next().unwrap().to_owned();
    assert!(local.starts_with("127.0.0.1:"));
    let check = "grpc.health.v1.Health/Check";
    for (args, expected) in [
        (&[&local, "list"][..], "grpc.health.v1.Health"),
        (&[&local, check], "SERVING"),
        (&["-d", r#"{"service": "none"}"#, &local, check], "NotFound"),
    ] {
        let output = match Command::new("grpcurl")
            .args(["-plaintext", "-max-time", "30"])
            .args(args)
            .output()
        {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return std::io::stderr().write_all(b"SKIPPED proxy: needs grpcurl\n").unwrap();
            }
            output => output.unwrap(),
        };
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(said.contains(expected), "{args:?}: {said}");
    }
}
