//! Messages whose every byte can be checked.

use std::sync::LazyLock;
use std::time::Duration;

use kit::Random;

/// A prime, so that bytes that are off by a chunk or a packet do not match.
const PERIOD: usize = 65_521;

static PATTERN: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut random = Random::new(0);
    (0..PERIOD).map(|_| random.next() as u8).collect()
});

/// The bytes that belong to `id`, from `offset` on.
pub(crate) fn content(id: u64, offset: usize, len: usize) -> Vec<u8> {
    let mut start = (Random::new(id).below(PERIOD) + offset) % PERIOD;
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        bytes.extend_from_slice(&PATTERN[start..PERIOD.min(start + len - bytes.len())]);
        start = 0;
    }
    bytes
}

/// A length from `low` to `high`, in which each order of magnitude is as likely.
pub(crate) fn size_between(random: &mut Random, low: usize, high: usize) -> usize {
    (low as f64 * (high as f64 / low as f64).powf(random.unit())) as usize
}

/// A message's length: mostly tiny, and now and then many megabytes.
pub(crate) fn size(random: &mut Random) -> usize {
    match random.below(2000) {
        0 => size_between(random, 400_000, 12_000_000),
        1..80 => size_between(random, 2000, 400_000),
        _ => size_between(random, 1, 2000) - 1,
    }
}

/// Tells a handler what to do. Encoded, it is a header and `len` bytes of [`content`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Request {
    pub(crate) id: u64,
    pub(crate) len: usize,
    /// The length of a call's response, or the number of a feed's items.
    pub(crate) response: usize,
    /// How long the handler takes, or a feed for each item.
    pub(crate) delay: Duration,
    /// The member that the handler calls in turn.
    pub(crate) forward: Option<usize>,
    /// Whether the handler returns an error.
    pub(crate) fails: bool,
}

impl Request {
    pub(crate) const HEADER: usize = 6 * 8;

    pub(crate) fn encode(&self) -> Vec<u8> {
        let header = [
            self.id,
            self.len as u64,
            self.response as u64,
            self.delay.as_micros() as u64,
            self.forward.map_or(0, |member| member as u64 + 1),
            self.fails.into(),
        ];
        [header.map(u64::to_le_bytes).as_flattened(), &content(self.id, 0, self.len)].concat()
    }

    /// Returns `None` if a byte is wrong, missing or extra.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (header, body) = bytes.split_at_checked(Self::HEADER)?;
        let field = |n: usize| u64::from_le_bytes(header.as_chunks().0[n]);
        let request = Self {
            id: field(0),
            len: field(1) as usize,
            response: field(2) as usize,
            delay: Duration::from_micros(field(3)),
            forward: (field(4) as usize).checked_sub(1),
            fails: field(5) != 0,
        };
        (body.len() == request.len && body == content(request.id, 0, request.len))
            .then_some(request)
    }

    /// The response of a call.
    pub(crate) fn answer(&self) -> Vec<u8> {
        content(!self.id, 0, self.response)
    }

    /// Item `n` of a feed.
    pub(crate) fn item(&self, n: usize) -> Vec<u8> {
        content(self.id, n, size_between(&mut Random::new(self.id ^ n as u64), 8, 20_000))
    }
}
