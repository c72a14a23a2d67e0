//! The cryptography of connections, unless the application brings its own.

use std::sync::Arc;

use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};

/// It is independent of rustls' process-wide provider, which the application may have set to another one, or not at all.
pub(super) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { cipher_suites: cipher_suites(), ..default_provider() })
}

/// The cipher suites in order of preference. The dialler's order decides.
///
/// If the CPU has instructions for AES, AES with a 128-bit key comes first: it is faster than with a
/// 256-bit key, and every implementation of TLS 1.3 has it. Otherwise ChaCha20 comes first, because AES is slow
/// without these instructions.
fn cipher_suites() -> Vec<SupportedCipherSuite> {
    let aes = [cipher_suite::TLS13_AES_128_GCM_SHA256, cipher_suite::TLS13_AES_256_GCM_SHA384]
        .into_iter();
    let chacha = std::iter::once(cipher_suite::TLS13_CHACHA20_POLY1305_SHA256);
    if has_aes_instructions() { aes.chain(chacha).collect() } else { chacha.chain(aes).collect() }
}

fn has_aes_instructions() -> bool {
    cfg_select! {
        any(target_arch = "x86", target_arch = "x86_64") => {
            std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq")
        }
        target_arch = "aarch64" => std::arch::is_aarch64_feature_detected!("aes"),
        _ => false,
    }
}
