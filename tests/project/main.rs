//! The project beside the library: its guides, the README's programs, and the oldest Rust.

mod architecture;
mod guides;
mod readme;
mod rust_version;
