//! Keeps what is logged, so that a test can read it.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, Once};

use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, set_default};
use tracing_subscriber::filter::LevelFilter;

/// What the present thread has logged.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Keeps lines of `level` and above until the guard is dropped.
    pub fn begin(level: tracing::Level) -> (Self, DefaultGuard) {
        // While there is only one subscriber, tracing remembers for all threads whether the first thread wanted a line. A test
        // thread without a subscriber would switch the line off. A second subscriber prevents that.
        static ANOTHER: Once = Once::new();
        ANOTHER.call_once(|| {
            let silent = tracing_subscriber::fmt().with_max_level(LevelFilter::OFF).finish();
            std::mem::forget(Dispatch::new(silent));
        });
        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(level)
            .with_writer(move || writer.clone());
        (log, set_default(subscriber.finish()))
    }

    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
