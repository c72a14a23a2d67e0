//! The project beside the library: its guides and their commands, the README's programs, and the oldest Rust.

mod architecture;
mod commands;
mod guides;
mod readme;
mod rust_version;
