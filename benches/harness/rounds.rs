//! The measuring loops.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::report::progress;

/// Runs `count` rounds of each variant of a case, and returns the results by variant.
///
/// The variants take turns, so that other load on the machine hits them alike.
pub fn interleave<V, T>(
    case: &str,
    count: usize,
    variants: &[V],
    mut round: impl FnMut(&V) -> Result<T>,
) -> Result<Vec<Vec<T>>> {
    let mut results: Vec<_> = variants.iter().map(|_| Vec::new()).collect();
    for n in 1..=count {
        for (variant, results) in variants.iter().zip(&mut results) {
            let name = format!("{case}: round {n} of {count}");
            progress(&name);
            results.push(round(variant).context(name)?);
        }
    }
    progress("");
    Ok(results)
}

/// Returns the calls per second of `callers`. Each has a task, which makes one call after another for `time`.
///
/// A caller gets the number of calls that it has made so far.
pub async fn call_rate<F: Future<Output = Result<()>> + Send>(
    callers: impl Iterator<Item = impl Fn(u64) -> F + Send + 'static>,
    time: Duration,
) -> Result<f64> {
    let (start, mut tasks) = (Instant::now(), JoinSet::new());
    let end = start + time;
    for call in callers {
        tasks.spawn(async move {
            let mut calls = 0;
            while Instant::now() < end {
                let response = call(calls);
                response.await?;
                calls += 1;
            }
            Ok(calls)
        });
    }
    let calls = tasks.join_all().await.into_iter().sum::<Result<u64>>()?;
    Ok(calls as f64 / start.elapsed().as_secs_f64())
}

/// A runtime with a fixed number of workers, so that figures do not depend on the number of cores.
pub fn runtime(workers: usize) -> std::io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build()
}
