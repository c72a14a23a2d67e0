//! Ends tests that hang although their clock is simulated. `tokio::time::timeout` does not help there: if all
//! tasks wait, the clock jumps to the timeout at once, and if a task never stops working, the clock stands still.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// How many steps a test may take. Most tests need less than one, but the largest generated programs need a minute of CPU time,
/// and other suites run beside them.
const STEPS: u32 = 300;
const STEP: Duration = Duration::from_secs(1);

/// Ends the process with a message, unless it is dropped in time. A single thread that hangs cannot be ended.
pub struct Watchdog {
    /// Dropped with the test.
    _alive: Sender<()>,
}

impl Watchdog {
    /// Starts the watchdog. It prints `what` if the test hangs.
    pub fn set(what: impl Into<String>) -> Self {
        let what = what.into();
        let (alive, over) = channel::<()>();
        std::thread::spawn(move || {
            // Count steps instead of time, so that a process that was suspended is not taken for one that hangs.
            let hangs = |_| over.recv_timeout(STEP) == Err(RecvTimeoutError::Timeout);
            if (0..STEPS).all(hangs) {
                // Write to standard error directly. Text that tests print is captured, and would be lost with the
                // process.
                let text = format!("\nhangs, not over after {STEPS} x {STEP:?}: {what}\n");
                let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
                std::process::exit(101);
            }
        });
        Self { _alive: alive }
    }
}
