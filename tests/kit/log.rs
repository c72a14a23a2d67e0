//! Keeps what is logged, so that a test can read it.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, Once, OnceLock};

use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, set_default};
use tracing_subscriber::filter::LevelFilter;

/// What the present thread has logged.
#[derive(Clone, Default)]
pub struct Log {
    written: Arc<Mutex<Vec<u8>>>,
    on_line: Arc<OnceLock<Hook>>,
}

type Hook = Box<dyn Fn(&str) + Send + Sync>;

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

    /// Calls `hook` with each further line, while the code that logs it waits.
    pub fn on_line(&self, hook: impl Fn(&str) + Send + Sync + 'static) {
        assert!(self.on_line.set(Box::new(hook)).is_ok(), "the log has a hook already");
    }

    /// The first line that has `words`.
    #[track_caller]
    pub fn line_with(&self, words: &str) -> String {
        let text = self.text();
        let Some(line) = text.lines().find(|line| line.contains(words)) else {
            panic!("no line says `{words}`: {text}");
        };
        line.to_owned()
    }

    pub fn text(&self) -> String {
        String::from_utf8(self.written.lock().unwrap().clone()).unwrap()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(hook) = self.on_line.get() {
            hook(&String::from_utf8_lossy(bytes));
        }
        self.written.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
