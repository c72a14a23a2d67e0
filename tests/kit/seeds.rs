//! Runs tests in simulated time, and repeats them with many seeds.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::Instant;

use crate::watchdog::Watchdog;

/// Runs a test on a runtime of its own with a paused clock, which jumps to the next timer when no task has
/// anything to do. Fails if a task has panicked, because tokio does not report that.
pub fn simulate<T>(run: impl AsyncFnOnce() -> T) -> T {
    name_seeds();
    let panics = Arc::<AtomicU64>::default();
    let before = PANICS.replace(Some(Arc::clone(&panics)));
    let of_threads = Arc::clone(&panics);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // These threads call sinks.
    builder.on_thread_start(move || PANICS.set(Some(Arc::clone(&of_threads))));
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    let result = runtime.block_on(run());
    runtime.shutdown_background();
    PANICS.set(before);
    assert_eq!(panics.load(Ordering::Relaxed), 0, "tasks have panicked");
    result
}

thread_local! {
    /// The seed that this thread runs.
    static CURRENT: Cell<Option<u64>> = const { Cell::new(None) };
    /// Counts the panics of the run that this thread belongs to.
    static PANICS: RefCell<Option<Arc<AtomicU64>>> = const { RefCell::new(None) };
}

/// Prints the seed with every panic, and counts panics. The seed must be printed at once, because a panic within a
/// panic ends the process. Counting is needed because a panic in a task ends only the task.
fn name_seeds() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if let Some(seed) = CURRENT.get() {
                eprintln!("with seed {seed}:");
            }
            if let Some(panics) = PANICS.with_borrow(Option::clone) {
                panics.fetch_add(1, Ordering::Relaxed);
            }
            before(info);
        }));
    });
}

fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}

/// The only seed to run, if the environment names one.
pub fn only() -> Option<u64> {
    number("CLUSTER_QUIC_SEED")
}

/// How many simulated minutes a long run takes: `usual`, unless the environment names another number.
pub fn minutes(usual: u64) -> u64 {
    number("CLUSTER_QUIC_MINUTES").unwrap_or(usual)
}

/// The seeds to run: `count` of them, unless the environment names others.
pub fn chosen(count: u64) -> std::ops::Range<u64> {
    match only() {
        Some(seed) => seed..seed + 1,
        None => {
            let first = number("CLUSTER_QUIC_FIRST_SEED").unwrap_or(0);
            first..first + number("CLUSTER_QUIC_SEEDS").unwrap_or(count)
        }
    }
}

/// Runs `count` seeds, or those that the environment names, on two threads. Panics with the seeds that failed.
/// `describe` returns the text to print for a failed seed.
pub fn over_seeds<T: Send>(
    test: &str,
    count: u64,
    run: impl Fn(u64) -> T + Sync,
    describe: impl Fn(u64) -> String + Sync,
) -> Vec<T> {
    name_seeds();
    let seeds = chosen(count);
    let begin = Instant::now();
    let (next, failed) = (AtomicU64::new(seeds.start), Mutex::new(Vec::new()));
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || failed.lock().unwrap().len() >= 3 {
                        return;
                    }
                    CURRENT.set(Some(seed));
                    let what = format!(
                        "{test}: seed {seed}\n{}again: CLUSTER_QUIC_SEED={seed} cargo test --all-features --tests {test}",
                        describe(seed)
                    );
                    let _watchdog = Watchdog::set(&what);
                    match catch_unwind(AssertUnwindSafe(|| run(seed))) {
                        Ok(result) => results.lock().unwrap().push((seed, result)),
                        Err(_) => {
                            println!("failed: {what}");
                            failed.lock().unwrap().push(seed);
                        }
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{test}: failed with seeds {failed:?}");
    let mut results = results.into_inner().unwrap();
    results.sort_by_key(|(seed, _)| *seed);
    println!("{test}: {} seeds in {:.1} s", results.len(), begin.elapsed().as_secs_f64());
    results.into_iter().map(|(_, result)| result).collect()
}
