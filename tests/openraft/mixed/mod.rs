//! Mixed traffic on the simulated network, with default settings: no kind of traffic holds up another.
//!
//! ```text
//! cargo test --all-features --test openraft mixed::matrix -- --nocapture    prints the measured table
//! CLUSTER_QUIC_SEED=7 cargo test --all-features --test openraft mixed       other sizes and pacing
//! ```

mod cluster;
mod leader;
mod load;
mod matrix;
mod probe;
mod shares;
