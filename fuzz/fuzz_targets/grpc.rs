#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cluster_quic_fuzz::grpc(data));
