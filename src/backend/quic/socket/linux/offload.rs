//! Turns segmentation offload (GSO) off when it fails, and only then.
//!
//! quinn-udp does so at any `EINVAL` or `EIO`. But Linux also returns `EINVAL` for a blackhole route or a vanished source address.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quinn::udp::Transmit;

const EIO: i32 = 5;

/// How many packets one system call may send.
#[derive(Debug)]
pub(super) struct Offload(AtomicUsize);

impl Offload {
    pub(super) fn new(max_segments: usize) -> Self {
        Self(max_segments.into())
    }

    pub(super) fn max_segments(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// The offload has failed if the kernel refuses packets together, and takes them one by one.
    pub(super) fn send(
        &self,
        transmit: &Transmit<'_>,
        send: impl Fn(&Transmit<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let Err(error) = send(transmit) else { return Ok(()) };
        let size = transmit.segment_size.filter(|size| *size < transmit.contents.len());
        let size = size.filter(|_| is_refusal(&error));
        let Some(size) = size else { return Err(error) };
        let single = |contents| Transmit { contents, segment_size: None, ..transmit.clone() };
        let (first, rest) = transmit.contents.split_at(size);
        send(&single(first))?;
        // The route may have come back just now.
        if rest.len() > size {
            match send(&Transmit { contents: rest, ..transmit.clone() }) {
                Ok(()) => return Ok(()),
                Err(error) if is_refusal(&error) && self.0.swap(1, Relaxed) > 1 => {
                    tracing::warn!(%error, "UDP segmentation offload (GSO) failed and is disabled, so sending takes more CPU time");
                }
                Err(_) => {}
            }
        }
        // An error would make quinn repeat the first packet. These count as lost instead.
        let _ = rest.chunks(size).try_for_each(|packet| send(&single(packet)));
        Ok(())
    }
}

fn is_refusal(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidInput || error.raw_os_error() == Some(EIO)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Sends three packets. Returns the sizes of the calls that succeeded, and whether the offload is still on.
    fn send(fails: impl Fn(&Transmit<'_>) -> Option<i32>) -> (Vec<usize>, bool) {
        let (offload, sent) = (Offload::new(64), RefCell::new(Vec::new()));
        let (destination, contents) = (([127, 0, 0, 1], 1).into(), &[0; 250]);
        let transmit =
            Transmit { destination, ecn: None, contents, segment_size: Some(100), src_ip: None };
        let _ = offload.send(&transmit, |transmit| {
            fails(transmit).map_or(Ok(()), |code| Err(io::Error::from_raw_os_error(code)))?;
            sent.borrow_mut().push(transmit.contents.len());
            Ok(())
        });
        (sent.into_inner(), offload.max_segments() > 1)
    }

    #[test]
    fn only_its_own_failure_turns_it_off() {
        const EAGAIN: i32 = 11;
        const EINVAL: i32 = 22;
        for code in [EIO, EINVAL] {
            assert_eq!(send(|one| one.segment_size.map(|_| code)), (vec![100, 100, 50], false));
            assert_eq!(send(|_| Some(code)), (vec![], true));
            let once = |one: &Transmit<'_>| (one.contents.len() == 250).then_some(code);
            assert_eq!(send(once), (vec![100, 150], true));
            let then_full = |one: &Transmit<'_>| once(one).or(one.segment_size.map(|_| EAGAIN));
            assert_eq!(send(then_full), (vec![100, 100, 50], true));
        }
    }
}
