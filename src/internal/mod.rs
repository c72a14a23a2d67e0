//! What the CLI, the benchmarks and the fuzz targets need of the private code. It is no part of the API.
//!
//! `cli_support`, `bench_support` and `fuzz_support` each serve one of them.

#[doc(hidden)]
pub mod bench_support;
#[doc(hidden)]
pub mod cli_support;
#[doc(hidden)]
pub mod fuzz_support;
