//! Waits for signals that ask the tool to stop: SIGINT, SIGTERM and SIGHUP.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The signal that says that the terminal was closed.
const HANG_UP: &str = "SIGHUP";

/// A command that takes no signal for so long is blocked, as by output that nobody reads. The signal then ends the process.
const BLOCKED: Duration = Duration::from_secs(5);

/// Receives the names of signals that ask the tool to stop.
pub(crate) struct Stop {
    signals: UnboundedReceiver<&'static str>,
    /// Whether the tool is already stopping.
    ending: bool,
    /// How many signals the command has taken.
    taken: Arc<AtomicU64>,
}

impl Stop {
    /// Watches for signals from now on. Call within a tokio runtime.
    pub(crate) fn new() -> Self {
        let (sender, receiver) = unbounded_channel();
        let stop = Self::of(receiver);
        let taken = Arc::clone(&stop.taken);
        let forward = move |name| {
            let (before, taken) = (taken.load(Relaxed), Arc::clone(&taken));
            tokio::spawn(async move {
                tokio::time::sleep(BLOCKED).await;
                if taken.load(Relaxed) == before {
                    std::process::exit(1);
                }
            });
            sender.send(name).is_ok()
        };
        #[cfg(unix)]
        {
            use tokio::signal::unix::{SignalKind, signal};
            let signals = [
                (SignalKind::interrupt(), "SIGINT"),
                (SignalKind::terminate(), "SIGTERM"),
                (SignalKind::hangup(), HANG_UP),
            ];
            for (kind, name) in signals {
                if name == HANG_UP && hang_up_is_ignored() {
                    continue;
                }
                // If this fails, the signal ends the process as usual.
                let Ok(mut signals) = signal(kind) else { continue };
                let forward = forward.clone();
                tokio::spawn(
                    async move { while signals.recv().await.is_some() && forward(name) {} },
                );
            }
        }
        #[cfg(not(unix))]
        tokio::spawn(
            async move { while tokio::signal::ctrl_c().await.is_ok() && forward("Ctrl-C") {} },
        );
        stop
    }

    /// Takes the signals' names from any channel, so that tests can send them.
    pub(crate) fn of(signals: UnboundedReceiver<&'static str>) -> Self {
        Self { signals, ending: false, taken: Arc::default() }
    }

    /// Notes that the tool is stopping for another reason than a signal.
    pub(crate) fn ending(&mut self) {
        self.ending = true;
    }

    /// Waits for the next signal, and returns its name. Cancel-safe.
    ///
    /// Once the tool is stopping, SIGHUP is ignored. Both the kernel and the shell send it when a terminal is
    /// closed, so a second one does not mean that the user wants the tool to stop at once.
    pub(crate) async fn wait(&mut self) -> &'static str {
        loop {
            match self.signals.recv().await.inspect(|_| _ = self.taken.fetch_add(1, Relaxed)) {
                Some(HANG_UP) if self.ending => {}
                Some(name) => {
                    self.ending = true;
                    return name;
                }
                // No more signals can arrive.
                None => return std::future::pending().await,
            }
        }
    }
}

/// Whether the tool was started so that it outlives its terminal, as `nohup` does.
#[cfg(unix)]
fn hang_up_is_ignored() -> bool {
    // Only Linux has this file.
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else {
        return survives_hang_up(&["sh"]);
    };
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok());
    // SIGHUP is signal 1, which is the lowest bit.
    ignored.is_some_and(|signals| signals & 1 == 1)
}

/// Lets a new `shell` send itself SIGHUP. A child process ignores the signals that its parent ignores.
#[cfg(unix)]
fn survives_hang_up(shell: &[&str]) -> bool {
    let output = std::process::Command::new(shell[0])
        .args(&shell[1..])
        .args(["-c", "kill -HUP $$"])
        .output();
    output.is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn nohup_is_found_without_proc() {
        assert!(survives_hang_up(&["nohup", "sh"]));
        assert_eq!(survives_hang_up(&["sh"]), hang_up_is_ignored());
    }

    #[tokio::test]
    async fn a_closed_terminal_is_reported_once() {
        let (signals, receiver) = unbounded_channel();
        let mut stop = Stop::of(receiver);
        for name in [HANG_UP, HANG_UP, "SIGTERM", HANG_UP, "SIGINT"] {
            signals.send(name).unwrap();
        }
        for name in [HANG_UP, "SIGTERM", "SIGINT"] {
            assert_eq!(stop.wait().await, name);
        }
        // The tool is already stopping when the terminal is closed.
        let (signals, receiver) = unbounded_channel();
        let mut stop = Stop::of(receiver);
        stop.ending();
        for name in [HANG_UP, "SIGINT"] {
            signals.send(name).unwrap();
        }
        assert_eq!(stop.wait().await, "SIGINT");
    }
}
