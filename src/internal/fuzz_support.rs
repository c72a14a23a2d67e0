//! Gives the fuzz targets in `fuzz/` access to private code, and `tests/fuzz_corpus.rs`, which replays their
//! inputs. This module is no part of the API: it may change at any time. `bench_support` says why it is not a
//! cargo feature.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;

use crate::backend::in_process::lane::InProcessWriter;
use crate::backend::in_process::{InProcessBackend, InProcessLink, InProcessNetwork};
use crate::backend::{Backend, BackendLink, LaneReader, LaneWriter};
use crate::error::{AssociationError, BindError};
use crate::messaging::rpc::messages::{read_exact, write_all};
use crate::payload::{cbor, grpc};
use crate::peer::inbound::stream::{ControlReader, Intake};
use crate::wire::address::{Address, Incarnation};
use crate::wire::bidi::Concurrency;
use crate::wire::control::{Control, Greeting, Instance, extensions, stream_header};
use crate::wire::frame::{self, FrameDecoder, FrameError, RemoteTellRef, TellDecoder, next_frame};
use crate::wire::lane::Lane;
use crate::wire::{batch, flow, parts, typed};

/// The certificates that the PEM reader finds, and the parts that it reports.
pub fn pem(bytes: &[u8]) -> (Vec<Vec<u8>>, Vec<String>) {
    let blocks = crate::identity::pem::Blocks::read(bytes);
    (blocks.certificates.iter().map(|der| der.to_vec()).collect(), blocks.problems)
}

/// Decodes a typed payload as a topic does.
pub fn decode_typed<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    cbor::decode(typed::split_context(payload).1)
}

/// Encodes a typed payload.
pub fn encode_typed<T: serde::Serialize>(value: &T) -> Result<Bytes, FrameError> {
    let mut payload = BytesMut::new();
    cbor::encode(value, &mut payload).map(|()| payload.freeze())
}

/// The names and values of headers or trailers.
pub type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// The headers and the trailers of a part of an RPC, and the part in bytes again.
pub fn grpc_part(payload: &[u8]) -> Option<([Fields; 2], Bytes)> {
    let (first, second) = payload.split_at(payload.len() / 2);
    let sliced = grpc::Part::decode(first.to_vec().into(), [second.to_vec().into()].into());
    let sliced = sliced.map(|mut part| {
        part.data = std::iter::from_fn(|| part.take_data()).flatten().collect();
        part
    });
    assert_eq!(sliced, cbor::decode(payload), "the shortcut for data differs from serde");
    let (mut part, mut lists) = (sliced.ok()?, [Vec::new(), Vec::new()]);
    for (encoded, list) in [&mut part.headers, &mut part.trailers].into_iter().zip(&mut lists) {
        grpc::decode_fields(encoded, |name, value| {
            list.push((name.to_vec(), value.to_vec()));
            Some(())
        })?;
        let fields = list.iter().map(|(name, value)| (&name[..], &value[..]));
        *encoded = grpc::encode_fields(fields).expect("both sides have the same limit");
    }
    Some((lists, encode_typed(&part).ok()?))
}

/// The payload with plain arrays, as a dead letter has it, if it differs.
pub fn unpack_typed(payload: &[u8]) -> Result<Option<BytesMut>, FrameError> {
    typed::unpack(payload)
}

/// What a message of the flow stream means, and that in bytes again.
pub fn flow_message(bytes: &[u8]) -> Option<(String, Vec<u8>)> {
    let (message, mut again) = (flow::Message::decode(bytes.try_into().ok()?)?, Vec::new());
    message.encode(&mut again);
    Some((format!("{message:?}"), again))
}

/// Joins the parts of large packets, whatever their tokens.
#[derive(Debug, Default)]
pub struct Joiner(parts::Joiner);

impl Joiner {
    /// The most bytes that it may hold.
    pub const LIMIT: usize = parts::MAX_INCOMPLETE * parts::MAX_PACKET as usize;

    /// Returns the packet that this datagram completes, and the bytes that are held then.
    pub fn push(&mut self, datagram: &[u8]) -> (Option<Vec<u8>>, usize) {
        (parts::Part::parse(datagram).and_then(|part| self.0.push(&part)), self.0.held())
    }
}

/// Joins a batch of datagrams of `stride` bytes in place, if it has just whole packets. Returns their bytes, and the length of each.
pub fn join_in_place(batch: &mut [u8], stride: usize) -> Option<(usize, usize)> {
    parts::join_in_place(batch, stride, |_| true)
}

/// The datagrams that a node takes from a dialler's TCP stream, and whether it then closes the connection.
pub fn tcp_datagrams(stream: &[u8]) -> (Vec<&[u8]>, bool) {
    use crate::wire::tcp::{PREFACE, PREFIX, has_begun, next_datagram};
    let (mut datagrams, mut rest) = match has_begun(stream) {
        Ok(true) => (Vec::new(), &stream[PREFACE.len()..]),
        begun => return (Vec::new(), begun.is_err()),
    };
    loop {
        match next_datagram(rest) {
            Ok(Some(datagram)) => {
                rest = &rest[PREFIX + datagram.len()..];
                datagrams.push(datagram);
            }
            end => return (datagrams, end.is_err()),
        }
    }
}

/// The parts of a packet that is longer than `datagram`.
pub fn split(packet: &[u8], datagram: usize, token: u64, mut number: u16) -> Vec<Vec<u8>> {
    let (bytes, len) =
        parts::split(packet, packet.len(), datagram, parts::Token(token), &mut number);
    bytes.chunks(len).map(<[u8]>::to_vec).collect()
}

/// The responses of a batch, each with the index of its call. `None` if they are malformed.
pub fn batch_responses(mut stream: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut responses = Vec::new();
    while !stream.is_empty() {
        let (head, rest) = stream.split_first_chunk()?;
        let (index, len) = batch::read_response_head(*head)?;
        responses.push((index, rest.get(..len)?));
        stream = &rest[len..];
    }
    Some(responses)
}

/// Splits a stream's chunks into frames.
#[derive(Debug, Default)]
pub struct Cutter(FrameDecoder);

impl Cutter {
    /// Takes the next chunks. Returns the frames that they complete, without length prefixes.
    pub fn take(&mut self, chunks: &mut Vec<Bytes>) -> Result<Vec<Bytes>, FrameError> {
        let Some(run) = self.0.push_all(chunks)? else { return Ok(Vec::new()) };
        let mut frames = Vec::new();
        for piece in &run.pieces {
            let mut rest = &piece[..];
            while let Some(frame) = next_frame(&mut rest) {
                frames.push(piece.slice_ref(frame));
            }
            assert!(rest.is_empty(), "a piece ends in the middle of a frame");
        }
        assert_eq!(run.frames, frames.len() as u64);
        assert_eq!(run.len, run.pieces.iter().map(Bytes::len).sum::<usize>());
        Ok(frames)
    }

    /// How many bytes of an incomplete frame it holds.
    pub fn pending(&self) -> usize {
        self.0.pending()
    }
}

/// Decodes the frames of a tell lane, one after the other.
pub fn tells<'a>(
    frames: &'a [Bytes],
) -> impl Iterator<Item = Result<RemoteTellRef<'a>, FrameError>> {
    let mut decoder = TellDecoder::default();
    frames.iter().map(move |frame| decoder.decode(frame))
}

/// Decodes a frame of the gossip lane.
pub fn gossip<G: serde::de::DeserializeOwned>(frame: &[u8]) -> Result<G, FrameError> {
    frame::decode_gossip(frame)
}

/// Decodes a control message, and encodes it again. The result shows how the message was understood.
pub fn control(message: &[u8]) -> Result<Bytes, String> {
    let message = Control::decode(message).map_err(|e| e.to_string())?;
    let mut buf = BytesMut::new();
    message.encode(&mut buf).map_err(|e| e.to_string())?;
    Ok(buf.split_off(frame::PREFIX).freeze())
}

/// Reads a stream as the control lane. Returns the messages in their `Debug` form, and how the stream ended.
pub fn control_lane(chunks: Vec<Bytes>) -> (Vec<String>, Result<(), AssociationError>) {
    let mut messages = Vec::new();
    let read = async {
        let mut reader = ControlReader::open(Arrived(chunks.into())).await?;
        while let Some(message) = reader.next().await? {
            messages.push(format!("{message:?}"));
        }
        Ok(())
    };
    let end = at_once(read);
    (messages, end)
}

/// Reads a stream. Returns its lane, the number of its first frame, and how many frames it has.
pub fn stream(chunks: Vec<Bytes>) -> Result<(Lane, u64, u64), AssociationError> {
    at_once(async {
        let mut intake = Intake::new(Arrived(chunks.into()));
        let (lane, first) = intake.header().await?;
        let lane = lane.map_err(|unknown| AssociationError::Protocol(unknown.to_string()))?;
        let mut frames = 0;
        while let Some(run) = intake.run().await? {
            frames += run.frames;
        }
        Ok((lane, first, frames))
    })
}

/// A stream that has arrived completely.
struct Arrived(VecDeque<Bytes>);

impl LaneReader for Arrived {
    async fn read(&mut self, chunks: &mut Vec<Bytes>) -> Result<bool, AssociationError> {
        let next = self.0.pop_front();
        let more = next.is_some();
        chunks.extend(next);
        Ok(more)
    }
}

/// Runs a future that never has to wait.
fn at_once<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("the reader waits although the whole stream has arrived")
}

/// A hostile member: it connects to a node as a member does, and then writes any bytes.
pub struct Stranger {
    link: InProcessLink,
    /// Keeps the stranger's address reserved.
    _backend: InProcessBackend,
}

impl std::fmt::Debug for Stranger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Stranger")
    }
}

/// A stream from the stranger to the node. It ends when it is dropped.
pub struct StrangersStream(InProcessWriter);

impl std::fmt::Debug for StrangersStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StrangersStream")
    }
}

impl Stranger {
    /// Connects to the node `to` from the address `from`, which no other node may use.
    pub async fn dial(
        network: &InProcessNetwork,
        from: &Address,
        to: &Address,
    ) -> Result<Self, BindError> {
        let backend = InProcessBackend::register(network, from, 1 << 20)?;
        match backend.dial(to, &Default::default()).await {
            Ok(link) => Ok(Self { link, _backend: backend }),
            Err(_) => Err(BindError::AddressTaken(to.clone())),
        }
    }

    /// Returns the first bytes of a control lane, with a hello that `to` accepts.
    pub fn hello(cluster: &str, from: &Address, to: &Address) -> Bytes {
        let hello = Control::Hello(Greeting {
            cluster: cluster.into(),
            address: from.clone(),
            to: to.clone(),
            instance: Instance { incarnation: Incarnation(7), session: 0 },
            attempt: 1,
            lanes: 4,
            stream_window: 1 << 20,
            resume: None,
            extensions: extensions(Concurrency {
                max_calls: 256,
                max_streams: 128,
                spare_calls: 256,
            }),
        });
        let mut buf = BytesMut::from(&stream_header(Lane::Control, 0)[..]);
        let _ = hello.encode(&mut buf);
        buf.freeze()
    }

    /// Opens a stream. Waits if the node has not accepted earlier streams yet. Returns `None` if it closes the
    /// link.
    pub async fn open(&self) -> Option<StrangersStream> {
        // The lane given here does not matter: the stream's first bytes name its lane.
        self.link.open_lane(Lane::Control).await.ok().map(StrangersStream)
    }

    /// Writes `bytes` to a new bidirectional stream and leaves it open. Returns what the node sends until it ends the stream.
    pub async fn exchange(&self, bytes: Bytes) -> Vec<u8> {
        let mut received = Vec::new();
        if let Ok((mut out, mut arriving)) = self.link.open_bidi().await
            && write_all(&mut out, bytes).await.is_ok()
        {
            let _ = read_exact(&mut arriving, &mut received).await;
        }
        received
    }

    /// Waits until the node closes the link, and returns the reason.
    pub async fn closed(&self) -> AssociationError {
        self.link.closed().await
    }
}

impl StrangersStream {
    /// Writes bytes as one chunk. Returns `false` if the link is closed.
    pub async fn write(&mut self, bytes: Bytes) -> bool {
        self.0.write(bytes).await.is_ok()
    }
}
