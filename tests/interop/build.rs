//! Generates the service without protoc.

use tonic_build::manual::{Builder, Method, Service};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let method = |route: &str| {
        Method::builder()
            .name(route.to_lowercase())
            .route_name(route)
            .input_type("crate::Message")
            .output_type("crate::Message")
            .codec_path("tonic_prost::ProstCodec")
    };
    let service = Service::builder()
        .name("Test")
        .package("interop")
        .method(method("Unary").build())
        .method(method("Download").server_streaming().build())
        .method(method("Upload").client_streaming().build())
        .method(method("Duplex").client_streaming().server_streaming().build())
        .build();
    Builder::new().build_transport(false).compile(&[service]);
}
