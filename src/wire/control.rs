//! The messages of the control lane, and the header with which every stream begins.
//!
//! A control message is a frame like any other: a 4-byte big-endian length, and then at most [`MAX_CONTROL`]
//! bytes of bincode.

use std::ops::{Range, RangeInclusive};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::bidi::Concurrency;
use crate::wire::address::{Address, Incarnation};
use crate::wire::codec;
use crate::wire::frame::{FrameError, encode_prefixed};
use crate::wire::lane::{Lane, UnknownLane};

/// The names of all wire versions that this node speaks, for the TLS handshake.
pub(crate) const ALPN: &[&[u8]] = &[b"cluster-quic/1+flow"];

/// The extensions that the hello of every association lists. `docs/wire.md` says what they stand for.
const REQUIRED_EXTENSIONS: RangeInclusive<u16> = 1..=14;

/// The two of them that have a content, which is the node's [`Concurrency`]. Only the second one is read.
const TIERS: u16 = 2;
const CONCURRENCY: u16 = 12;

/// The greatest length of a control message in bytes, without its length prefix.
pub(crate) const MAX_CONTROL: usize = 8 * 1024;

/// The length of a stream's header in bytes: the lane's id (1 byte), and the sequence number of the first frame
/// (8 bytes, big-endian).
pub(crate) const STREAM_HEADER: usize = 9;

/// The greatest sequence number that a stream may begin with. The numbers that follow it cannot overflow in
/// practice.
const MAX_SEQUENCE: u64 = 1 << 62;

/// The first message of each side on its control lane. The dialler sends it as `Hello`, and the acceptor
/// responds with its own as `Accepted`. Gossip and tells flow only after `Accepted`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) cluster: String,
    /// The sender's advertised address.
    pub(crate) address: Address,
    /// The address that the sender wants to reach. The receiver refuses the hello if that is not its own
    /// address.
    pub(crate) to: Address,
    pub(crate) instance: Instance,
    /// The sender numbers its dials to this peer. In a `Hello` this is the number of this dial. In an
    /// `Accepted` it is the number of the sender's own latest dial, which it has cancelled with all earlier
    /// ones.
    pub(crate) attempt: u64,
    /// How many tell lanes the sender uses for sending.
    pub(crate) lanes: u8,
    /// How many unread bytes the sender of the hello accepts per stream.
    pub(crate) stream_window: u64,
    /// Where the receiver of this hello continues its tell lanes. `None` if the sender does not know the
    /// receiver yet.
    pub(crate) resume: Option<Resume>,
    /// See [`extensions`]. The receiver ignores those that it does not know.
    pub(crate) extensions: Vec<(u16, Vec<u8>)>,
}

impl Greeting {
    /// What the sender says in extension `id`. `None` if it does not list the extension.
    fn extension(&self, id: u16) -> Option<&[u8]> {
        self.extensions.iter().find(|(listed, _)| *listed == id).map(|(_, content)| &content[..])
    }

    /// The first extension that an association requires, and that the sender lacks.
    pub(crate) fn missing_extension(&self) -> Option<u16> {
        let unlisted = REQUIRED_EXTENSIONS.into_iter().find(|id| self.extension(*id).is_none());
        unlisted.or_else(|| self.concurrency().is_none().then_some(CONCURRENCY))
    }

    /// The sender's limits. `None` only if an extension is [missing](Self::missing_extension).
    pub(crate) fn concurrency(&self) -> Option<Concurrency> {
        Concurrency::decode(self.extension(CONCURRENCY)?)
    }
}

/// The extensions that a node with these limits lists: an id, and what the extension says.
pub(crate) fn extensions(limits: Concurrency) -> Vec<(u16, Vec<u8>)> {
    let content = |id| if matches!(id, TIERS | CONCURRENCY) { limits.encode() } else { Vec::new() };
    REQUIRED_EXTENSIONS.map(|id| (id, content(id))).collect()
}

/// One life of a node, as one peer sees it. Sequence numbers and dial numbers count within an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Instance {
    /// One life of the node's process.
    pub(crate) incarnation: Incarnation,
    /// One life of the node's memory of this peer. A node forgets a peer that has been gone for long.
    pub(crate) session: u64,
}

/// The next sequence number that a receiver expects in each tell lane, by the lane's number. A lane that is missing has
/// received nothing yet. Lanes of later versions may be there too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resume {
    /// The instance of the sending node to which the numbers belong.
    pub(crate) of: Instance,
    pub(crate) next: Vec<(u8, u64)>,
}

impl Resume {
    /// From which sequence number `sender` is to continue `lane`. `None` if nothing was received in this lane yet, or
    /// the numbers belong to an earlier instance.
    pub(crate) fn next_of(&self, sender: Instance, lane: Lane) -> Option<u64> {
        if self.of != sender {
            return None;
        }
        self.next.iter().find(|(named, _)| *named == lane.id()).map(|(_, next)| *next)
    }
}

/// A message on the control lane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Control {
    Hello(Greeting),
    Accepted(Greeting),
    /// All tells before `next` in this lane were handled: the sink has returned. While the peer sends tells,
    /// this is repeated even without progress, as a sign of life.
    Ack {
        lane: Lane,
        next: u64,
    },
    /// The last message on this lane. The connection is about to be closed.
    Goodbye {
        reason: GoodbyeReason,
    },
    /// How many of the lane's tells the handler has failed on, and how many bytes they had. Both count from the
    /// first contact between the two processes. The message comes
    /// before the `Ack` that covers those tells.
    Failed {
        lane: Lane,
        tells: u64,
        bytes: u64,
    },
    Probe(Probe),
    /// Holds a number that no message has. It is never sent.
    Unassigned,
    /// The encoded values that every request of the sender has from now on.
    Context {
        version: u64,
        values: Vec<u8>,
    },
    /// The sender has read the context of this version.
    ContextSeen {
        version: u64,
    },
    /// No handler has run for the tells from the first number of `run` to before the second. `refusal` is a
    /// [`Refusal`](super::call::Refusal). The message comes before their `Ack`.
    Returned {
        lane: Lane,
        run: (u64, u64),
        refusal: u8,
        reason: String,
    },
    /// These tells wait in mailboxes, so their `Ack` does not mean that they are handled. The message comes before that `Ack`.
    Deferred {
        lane: Lane,
        runs: Vec<Range<u64>>,
    },
    /// What has become of the deferred tells in `runs`. If they are lost, the message comes after their `Ack`.
    Settled {
        lane: Lane,
        fate: Fate,
        runs: Vec<Range<u64>>,
    },
    /// The sender has read a `Settled` that reports these tells as lost.
    LossSeen {
        lane: Lane,
        runs: Vec<Range<u64>>,
    },
    /// A message of a later version, which is skipped. This variant stays the last one, and is never sent.
    #[serde(skip)]
    Unknown,
}

/// How many messages there are in [`Control`]. Greater numbers are [`Control::Unknown`].
const MESSAGES: u32 = 13;

/// The number of [`Control::Unassigned`].
const UNASSIGNED: u32 = 6;

/// What has become of a deferred tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fate {
    Handled,
    /// Its actor has stopped before it took the tell.
    Unhandled,
    /// Its handler has panicked or was cancelled, or may have.
    Interrupted,
}

/// Says that a tell handler of the sender waits for the receiver's handlers. A probe that returns to the wait where it
/// began has found a deadlock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// The first node's number for its wait.
    pub(crate) wait: u64,
    /// How many probes that wait has sent before.
    pub(crate) round: u64,
    /// How often this probe was sent.
    pub(crate) hops: u8,
    /// Whether each wait that forwarded it is known to hold up a handler.
    pub(crate) confirmed: bool,
    /// The first nodes that sent it.
    pub(crate) path: Vec<Address>,
    /// The sender waits for the tells before these sequence numbers.
    pub(crate) lanes: Vec<(Lane, u64)>,
}

impl Probe {
    /// So many of the longest addresses fit into [`MAX_CONTROL`].
    pub(crate) const MAX_PATH: usize = 12;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u32", from = "u32")]
pub(crate) enum GoodbyeReason {
    ShutDown,
    Idle,
}

impl From<GoodbyeReason> for u32 {
    fn from(reason: GoodbyeReason) -> Self {
        reason as Self
    }
}

impl From<u32> for GoodbyeReason {
    /// Takes the reasons of later versions for `ShutDown`, because after it the peer still gets its last
    /// acknowledgements.
    fn from(number: u32) -> Self {
        match number {
            1 => Self::Idle,
            _ => Self::ShutDown,
        }
    }
}

impl Control {
    /// So many runs fit into [`MAX_CONTROL`].
    pub(crate) const MAX_RUNS: usize = 400;

    /// Appends the message, length prefix included.
    pub(crate) fn encode(&self, buf: &mut BytesMut) -> Result<(), FrameError> {
        encode_prefixed(buf, |buf| codec::encode(self, buf))
    }

    /// Decodes one message without its prefix.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        if bytes.len() > MAX_CONTROL {
            return Err(FrameError::TooLarge { len: bytes.len(), max: MAX_CONTROL });
        }
        match codec::split_tag(bytes)? {
            (UNASSIGNED | MESSAGES.., _) => Ok(Self::Unknown),
            _ => codec::decode(bytes),
        }
    }
}

/// Makes the header of a stream for `lane`. `first` is the sequence number of the first frame.
pub(crate) fn stream_header(lane: Lane, first: u64) -> Bytes {
    let mut header = Vec::with_capacity(STREAM_HEADER);
    header.push(lane.id());
    header.extend_from_slice(&first.to_be_bytes());
    header.into()
}

/// Reads a stream's header. Returns the lane, and the sequence number of the first frame.
pub(crate) fn parse_stream_header(
    header: &[u8; STREAM_HEADER],
) -> Result<(Result<Lane, UnknownLane>, u64), String> {
    let [id, first @ ..] = header;
    match u64::from_be_bytes(*first) {
        first @ 0..=MAX_SEQUENCE => Ok((Lane::try_from(*id), first)),
        first => Err(format!("sequence number {first} is out of range")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Greeting {
        let instance = Instance { incarnation: Incarnation(7), session: 1 };
        Greeting {
            cluster: "c".into(),
            address: "akka.quic://s@h:1".parse().unwrap(),
            to: "akka.quic://s@h:2".parse().unwrap(),
            instance,
            attempt: 3,
            lanes: 4,
            stream_window: 1 << 20,
            resume: Some(Resume { of: instance, next: vec![(200, 1), (4, 99)] }),
            extensions: vec![(9, b"later".to_vec()), (10, Vec::new())],
        }
    }

    fn largest_probe() -> Probe {
        let host = vec!["h".repeat(63); 4].join(".");
        let path = vec![Address::new("s".repeat(255), host, u16::MAX).unwrap(); Probe::MAX_PATH];
        let lanes = (0..16).map(|n| (Lane::Tell(n), u64::MAX)).collect();
        Probe { wait: u64::MAX, round: u64::MAX, hops: u8::MAX, confirmed: true, path, lanes }
    }

    fn body(message: &Control) -> Vec<u8> {
        let mut buf = BytesMut::new();
        message.encode(&mut buf).unwrap();
        buf[4..].to_vec()
    }

    #[test]
    fn messages_are_the_same_after_encoding_and_decoding() {
        for message in [
            Control::Hello(hello()),
            Control::Accepted(hello()),
            Control::Ack { lane: Lane::Tell(15), next: u64::MAX },
            Control::Goodbye { reason: GoodbyeReason::Idle },
            Control::Failed { lane: Lane::Tell(3), tells: 2, bytes: 300 },
            Control::Probe(largest_probe()),
            Control::Settled {
                lane: Lane::Tell(3),
                fate: Fate::Interrupted,
                runs: vec![u64::MAX - 1..u64::MAX; Control::MAX_RUNS],
            },
            Control::Context {
                version: u64::MAX,
                values: vec![7; crate::wire::context::MAX_NODE_CONTEXT],
            },
        ] {
            assert_eq!(Control::decode(&body(&message)), Ok(message));
        }
    }

    #[test]
    fn an_extension_is_found_by_its_id() {
        let hello = hello();
        let found = [9, 10, 11].map(|id| hello.extension(id));
        assert_eq!(found, [Some(&b"later"[..]), Some(&[]), None]);
    }

    #[test]
    fn each_required_extension_is_missed() {
        let concurrency = Concurrency { max_calls: 1, max_streams: 2, spare_calls: 3 };
        let complete = Greeting { extensions: extensions(concurrency), ..hello() };
        assert_eq!(complete.missing_extension(), None);
        assert_eq!(complete.concurrency(), Some(concurrency));
        for id in 1..=14 {
            let mut hello = complete.clone();
            hello.extensions.retain(|(listed, _)| *listed != id);
            assert_eq!(hello.missing_extension(), Some(id));
        }
        let mut truncated = complete;
        truncated.extensions.iter_mut().for_each(|(_, content)| content.truncate(11));
        assert_eq!(truncated.missing_extension(), Some(CONCURRENCY));
    }

    #[test]
    fn a_lane_continues_where_the_receiver_says_and_lanes_of_a_later_version_are_ignored() {
        let hello = hello();
        let next = hello.resume.unwrap().next_of(hello.instance, Lane::Tell(2));
        assert_eq!(next, Some(99));
    }

    #[test]
    fn messages_and_reasons_of_a_later_version_do_no_harm() {
        assert_eq!(Control::decode(&[MESSAGES as u8, 1, 2, 3]), Ok(Control::Unknown));
        assert_eq!(body(&Control::Unassigned), [UNASSIGNED as u8]);
        assert_eq!(Control::decode(&[UNASSIGNED as u8, 1, 2, 3]), Ok(Control::Unknown));
        let goodbye = Control::Goodbye { reason: GoodbyeReason::ShutDown };
        assert_eq!(
            (Control::decode(&[3, 0]), Control::decode(&[3, 9])),
            (Ok(goodbye.clone()), Ok(goodbye))
        );
    }

    #[test]
    fn hostile_messages_are_errors() {
        let hello = body(&Control::Hello(hello()));
        for cut in 0..hello.len() {
            assert!(Control::decode(&hello[..cut]).is_err(), "cut at {cut}");
        }
        assert!(Control::decode(&[]).is_err());
        assert!(Control::decode(&vec![0; MAX_CONTROL + 1]).is_err());
        // A cluster name that claims 2^62 bytes.
        assert!(Control::decode(&[0, 253, 0, 0, 0, 0, 0, 0, 0, 64]).is_err());
    }
}
