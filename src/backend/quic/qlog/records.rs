//! Limits the size of each qlog file, and of all files of a node together. A file always ends with a whole
//! record.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// How many bytes a new file takes from the allowance before its first record. This limits the number of files,
/// however many connections there are.
pub(super) const FILE: u64 = 64 * 1024;

/// How many bytes all files of a node together may still grow by.
#[derive(Debug)]
pub(super) struct Allowance {
    left: AtomicU64,
    /// Whether the log says already that the limit is reached.
    warned: AtomicBool,
}

impl Allowance {
    pub(super) fn new(bytes: u64) -> Arc<Self> {
        Arc::new(Self { left: AtomicU64::new(bytes), warned: AtomicBool::new(false) })
    }

    pub(super) fn take(&self, bytes: u64) -> bool {
        let rest = |left: u64| left.checked_sub(bytes);
        let taken = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, rest).is_ok();
        if !taken && !self.warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("qlog files have reached their total size limit; qlog is disabled");
        }
        taken
    }

    pub(super) fn give_back(&self, bytes: u64) {
        self.left.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Writes whole records, each of which ends with a line feed. It never returns an error, because quinn would
/// log that again for every packet.
pub(super) struct Records<W> {
    out: Option<W>,
    record: Vec<u8>,
    /// How many bytes the file may still grow by.
    left: u64,
    /// How many of them were taken from the allowance already.
    paid: u64,
    allowance: Arc<Allowance>,
}

impl<W: Write> Records<W> {
    /// `limit`: the greatest size of the file in bytes. `paid`: how many bytes were taken from the allowance
    /// for it.
    pub(super) fn new(out: W, limit: u64, paid: u64, allowance: Arc<Allowance>) -> Self {
        Self { out: Some(out), record: Vec::new(), left: limit, paid, allowance }
    }

    fn end_record(&mut self) {
        let Some(out) = &mut self.out else { return };
        let len = self.record.len() as u64;
        let unpaid = len.saturating_sub(self.paid);
        let fits = len <= self.left && (unpaid == 0 || self.allowance.take(unpaid));
        let written = match fits {
            true => out.write_all(&self.record),
            false => Err(io::ErrorKind::FileTooLarge.into()),
        };
        self.left = self.left.saturating_sub(len);
        self.paid = self.paid.saturating_sub(len);
        self.record.clear();
        if let Err(error) = written {
            if fits {
                tracing::warn!(%error, "cannot write a qlog file; it is truncated");
            }
            self.out = None;
            self.record = Vec::new();
        }
    }
}

impl<W: Write> Write for Records<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        if self.out.is_some() {
            self.record.extend_from_slice(buf);
            // The JSON of a record has no line feeds inside, so this is its end.
            if buf.last() == Some(&b'\n') {
                self.end_record();
            }
        }
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(out) = &mut self.out {
            let _ = out.flush();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(records: &mut Records<&mut Vec<u8>>, text: &str) {
        for part in text.as_bytes().chunks(3) {
            records.write_all(part).unwrap();
        }
        records.write_all(b"\n").unwrap();
    }

    #[test]
    fn a_file_ends_with_a_whole_record_at_its_limit() {
        let mut file = Vec::new();
        let allowance = Allowance::new(1_000);
        let mut records = Records::new(&mut file, 26, 0, Arc::clone(&allowance));
        for n in 0..9 {
            write(&mut records, &format!("record {n}"));
        }
        assert_eq!(file, b"record 0\nrecord 1\n");
        assert!(!allowance.take(983) && allowance.take(982), "18 of 1000 were taken");
    }

    #[test]
    fn all_files_together_have_a_limit() {
        let allowance = Allowance::new(20);
        let mut files = [Vec::new(), Vec::new()];
        let [a, b] = &mut files;
        let mut a = Records::new(a, 1_000, 0, Arc::clone(&allowance));
        let mut b = Records::new(b, 1_000, 10, Arc::clone(&allowance));
        for n in 0..9 {
            write(&mut a, &format!("record {n}"));
            write(&mut b, &format!("record {n}"));
        }
        // A record has 9 bytes. File a took 18 of the 20. File b had 10 paid in advance, so its second record
        // needed 8 more, and only 2 were left.
        assert_eq!(files[0], b"record 0\nrecord 1\n");
        assert_eq!(files[1], b"record 0\n");
    }

    #[test]
    fn a_full_disk_ends_the_file_without_an_error() {
        struct Full;
        impl Write for Full {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::StorageFull.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut records = Records::new(Full, 1_000, 0, Allowance::new(1_000));
        for _ in 0..3 {
            records.write_all(b"record\n").unwrap();
        }
        assert!(records.out.is_none());
    }
}
