//! Stands for a database that all members reach. It is a folder, with a file of numbers for each entity.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy)]
pub(crate) struct Store(pub(crate) &'static Path);

/// One entity's data, as one of its instances may use it.
pub(crate) struct Row {
    path: PathBuf,
    fence: u64,
}

impl Store {
    /// Reads a row, and shuts out the instances with a lower fencing number.
    pub(crate) fn open(self, name: &str, fence: u64) -> io::Result<(Row, Vec<u64>)> {
        let row = Row { path: self.0.join(name), fence };
        let numbers = row.update(|numbers| numbers)?;
        Ok((row, numbers))
    }
}

impl Row {
    pub(crate) fn save(&self, numbers: &[u64]) -> io::Result<()> {
        self.update(|_| numbers.into()).map(drop)
    }

    /// The file begins with the greatest fencing number so far.
    fn update(&self, change: impl FnOnce(Vec<u64>) -> Vec<u64>) -> io::Result<Vec<u64>> {
        let lock = File::create(self.path.with_extension("lock"))?;
        lock.lock()?;
        let text = if self.path.exists() { fs::read_to_string(&self.path)? } else { "0".into() };
        let mut stored: Vec<u64> =
            text.split(' ').map(str::parse).collect::<Result<_, _>>().map_err(io::Error::other)?;
        if stored.remove(0) > self.fence {
            return Err(io::Error::other("a later instance has this row"));
        }
        let numbers = change(stored);
        let words = Vec::from_iter([self.fence].iter().chain(&numbers).map(u64::to_string));
        fs::write(self.path.with_extension("new"), words.join(" "))?;
        fs::rename(self.path.with_extension("new"), &self.path)?;
        Ok(numbers)
    }
}
