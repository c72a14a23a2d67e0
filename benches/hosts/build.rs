//! Generates the benchmark's gRPC services without protoc, and finds tonic's version for the report.

use tonic_build::manual::{Builder, Method, Service};

const LOCK: &str = "../../Cargo.lock";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={LOCK}");
    let lock = std::fs::read_to_string(LOCK)?;
    let entry = lock.split_once("name = \"tonic\"\nversion = \"");
    let version = entry.and_then(|(_, rest)| rest.split('"').next());
    println!("cargo::rustc-env=TONIC={}", version.ok_or("the lock file has no tonic")?);

    let method = |route: &str, input: &str, output: &str| {
        Method::builder()
            .name(route.to_lowercase())
            .route_name(route)
            .input_type(format!("super::super::{input}"))
            .output_type(format!("super::super::{output}"))
            .codec_path("crate::grpc_service::Codec")
    };
    let service = Service::builder()
        .name("Node")
        .package("bench")
        .method(method("Tell", "Tell", "Done").client_streaming().build())
        .method(method("Call", "Tell", "Tell").build())
        .build();
    let typed = Service::builder()
        .name("Typed")
        .package("bench")
        .method(method("Topic", "Message", "Message").client_streaming().build())
        .method(method("Feed", "Message", "Message").server_streaming().build())
        .method(method("Method", "Message", "Message").build())
        .build();
    Builder::new().compile(&[service, typed]);
    Ok(())
}
