//! The gRPC service of the benchmark, as a `.proto` file would have it, but without need of protoc; and the
//! versions of what is compared with, for the report.

use tonic_build::manual::{Builder, Method, Service};

const LOCK: &str = "../../Cargo.lock";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={LOCK}");
    let lock = std::fs::read_to_string(LOCK)?;
    for (name, variable) in [("zenoh", "ZENOH"), ("tonic", "TONIC")] {
        let entry = format!("name = \"{name}\"\nversion = \"");
        let version = lock.split_once(&entry).and_then(|(_, rest)| rest.split('"').next());
        let version = version.ok_or_else(|| format!("{LOCK} has no {name}"))?;
        println!("cargo::rustc-env={variable}={version}");
    }
    let method = |name: &str, route: &str| {
        Method::builder()
            .name(name)
            .route_name(route)
            .input_type("crate::grpc_service::Tell")
            .output_type("crate::grpc_service::Done")
            .codec_path("crate::grpc_service::Codec")
            .client_streaming()
            .build()
    };
    let call = Method::builder()
        .name("call")
        .route_name("Call")
        .input_type("crate::grpc_service::Tell")
        .output_type("crate::grpc_service::Tell")
        .codec_path("crate::grpc_service::Codec")
        .build();
    let service = Service::builder()
        .name("Node")
        .package("peers")
        .method(method("tell", "Tell"))
        .method(method("gossip", "Gossip"))
        .method(call)
        .build();
    // Only benches/hosts includes this one.
    let typed = |name: &str, route: &str| {
        Method::builder()
            .name(name)
            .route_name(route)
            .input_type("super::super::Message")
            .output_type("super::super::Message")
            .codec_path("crate::grpc_service::Codec")
    };
    let typed = Service::builder()
        .name("Typed")
        .package("peers")
        .method(typed("topic", "Topic").client_streaming().build())
        .method(typed("feed", "Feed").server_streaming().build())
        .method(typed("method", "Method").build())
        .build();
    Builder::new().compile(&[service, typed]);
    Ok(())
}
