//! The wire format: what the bytes between two nodes mean. `docs/wire.md` is its specification.
//!
//! * `address` and `lane` name a node and its lanes.
//! * `control` has the hello and the other control messages, and `frame` has tells and gossip. `mailbox` has the header of
//!   asks and of messages to entities.
//! * `bidi` opens a bidirectional stream, which then carries a `call`, a `batch` or `items`. Each request or response
//!   is a `message`.
//! * `codec` is bincode, `typed` is the envelope of a typed payload, and `context` has the values of a request.
//!   `cbor` has the numbers of CBOR's items.
//! * `flow` is the flow stream, `parts` are the datagrams of a large packet, and `tcp` frames packets for TCP.

pub(crate) mod address;
pub(crate) mod batch;
pub(crate) mod bidi;
pub(crate) mod call;
pub(crate) mod cbor;
pub(crate) mod codec;
pub(crate) mod context;
pub(crate) mod control;
pub(crate) mod flow;
pub(crate) mod frame;
pub(crate) mod items;
pub(crate) mod lane;
pub(crate) mod mailbox;
pub(crate) mod message;
pub(crate) mod parts;
pub(crate) mod tcp;
pub(crate) mod typed;

/// The greatest length of a frame in bytes, without its length prefix: 16 MiB, as in `atomr-cluster`.
pub const MAX_FRAME: usize = 16 * 1024 * 1024;

/// Why bytes cannot be decoded as a frame, or a value cannot be encoded as one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The frame is longer than [`MAX_FRAME`](crate::raw::MAX_FRAME).
    #[error("a frame of {len} bytes exceeds the limit of {max}")]
    TooLarge {
        /// Its length in bytes, or more than the limit if encoding stopped there.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The length prefix is 0.
    #[error("an empty frame")]
    Empty,
    /// The frame is of a kind that this version does not know.
    #[error("unknown frame variant {tag}")]
    UnknownVariant {
        /// The number that stands for the kind.
        tag: u32,
    },
    /// Bytes are left after the frame's content.
    #[error("trailing bytes in the frame: {bytes}")]
    Trailing {
        /// How many.
        bytes: usize,
    },
    /// The frame is in the wrong lane: a tell in the gossip lane, or gossip in a tell lane.
    #[error("{what} in the wrong lane")]
    WrongLane {
        /// What the frame holds.
        what: &'static str,
    },
    /// The content cannot be decoded: truncated, a length beyond the limit, text that is not UTF-8.
    #[error("cannot be decoded: {0}")]
    Decode(String),
    /// The content nests so deep that decoding it might overflow the stack.
    #[error("nested deeper than {max} levels")]
    TooDeep {
        /// How many levels are allowed.
        max: usize,
    },
    /// The content claims more elements of sequences and maps than its length allows.
    #[error("more elements than the frame has bytes for")]
    TooManyElements,
    /// The elements of the content's sequences and maps would take more memory than twice
    /// [`MAX_FRAME`](crate::raw::MAX_FRAME).
    #[error("its elements would take more than {} bytes of memory", 2 * MAX_FRAME)]
    TooMuchMemory,
    /// The value's `Serialize` implementation failed.
    #[error("cannot be encoded: {0}")]
    Encode(String),
}
