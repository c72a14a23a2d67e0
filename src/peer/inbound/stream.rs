//! Reads a received stream: its header, and then whole frames. Also reads the messages of the control lane.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::poll_immediate;
use tokio::task::coop::unconstrained;

use crate::backend::LaneReader;
use crate::error::AssociationError;
use crate::node_state::buffers::Buffers;
use crate::node_state::memory::{Charge, Class, Holder, PeerMemory, SMALL_MESSAGE};
use crate::peer::inbound::{Grant, LargeFrames};
use crate::wire::control::{Control, MAX_CONTROL, STREAM_HEADER, parse_stream_header};
use crate::wire::flow::INITIAL_WINDOW;
use crate::wire::frame::{CREDIT, FrameDecoder, MAX_FRAME, PREFIX, Run, next_frame};
use crate::wire::lane::{Lane, UnknownLane};

/// Where a lane's frames get their memory.
#[derive(Debug)]
struct Source {
    holder: Arc<Holder>,
    class: Class,
    /// The peer's `large_budget`, for tells.
    large: Option<LargeFrames>,
    /// The lane's first window, which needs no credit.
    _window: Charge,
}

impl Source {
    fn new(
        memory: &PeerMemory,
        holder: &Arc<Holder>,
        class: Class,
        large: Option<LargeFrames>,
    ) -> Self {
        Self {
            holder: Arc::clone(holder),
            class,
            large,
            _window: memory.connections.charge(INITIAL_WINDOW),
        }
    }

    async fn reserve(&self, len: usize) -> (Option<Grant>, Charge) {
        // The peer's budget first, so that a frame which waits for it takes nothing from other peers.
        let grant = match &self.large {
            Some(large) => large.grant(len).await,
            None => None,
        };
        (grant, self.holder.reserve(self.class, len).await)
    }
}

/// Reads one lane's stream.
#[derive(Debug)]
pub(crate) struct Intake<R> {
    reader: R,
    chunks: Vec<Bytes>,
    decoder: FrameDecoder,
    /// How many bytes of an incomplete frame may be gathered.
    limit: usize,
    /// `None` for the control lane.
    source: Option<Source>,
    /// `None` if the decoder may size all buffers by itself.
    buffers: Option<Arc<Buffers>>,
    /// The memory of the frame that is arriving, unless that is small.
    granted: Option<(Option<Grant>, Charge)>,
    /// What has arrived of it until then.
    begun: Option<Charge>,
    /// Counts how often something has arrived, also of a frame that is not complete yet.
    arrivals: Arc<AtomicU64>,
}

impl<R: LaneReader> Intake<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self::with_limit(reader, MAX_FRAME + PREFIX)
    }

    fn with_limit(reader: R, limit: usize) -> Self {
        Self {
            reader,
            chunks: Vec::new(),
            decoder: FrameDecoder::default(),
            limit,
            source: None,
            buffers: None,
            granted: None,
            begun: None,
            arrivals: Arc::default(),
        }
    }

    /// Counts with `arrivals` from now on.
    pub(crate) fn count(&mut self, arrivals: &Arc<AtomicU64>) {
        self.arrivals = Arc::clone(arrivals);
    }

    /// Gathers large frames in `buffers` from now on.
    pub(crate) fn gather_in(&mut self, buffers: &Arc<Buffers>) {
        self.buffers = Some(Arc::clone(buffers));
    }

    /// Charges the frames as tells from now on. The large ones also need capacity from `large`.
    pub(crate) fn charge_as_tells(&mut self, memory: &PeerMemory, large: LargeFrames) {
        self.source = Some(Source::new(memory, &memory.tells, Class::Tell, Some(large)));
    }

    pub(crate) fn charge_as_gossip(&mut self, memory: &PeerMemory) {
        self.source = Some(Source::new(memory, &memory.gossip, Class::Gossip, None));
    }

    /// Forgets what has arrived, and gives its capacity back.
    pub(crate) fn into_reader(self) -> R {
        self.reader
    }

    /// If a large frame has begun to arrive, waits for its capacity.
    async fn claim(&mut self) -> Result<(), AssociationError> {
        let Some(source) = self.source.as_ref().filter(|_| self.granted.is_none()) else {
            return Ok(());
        };
        let claimed = self.decoder.claimed();
        let claimed = claimed.map_err(|e| AssociationError::Protocol(e.to_string()))?;
        if let Some(len) = claimed.filter(|len| *len > SMALL_MESSAGE) {
            let mut reserving = pin!(source.reserve(len));
            self.granted = poll_immediate(unconstrained(reserving.as_mut())).await;
            if self.granted.is_none() {
                // Hundreds of lanes may wait, so this one keeps only what has arrived.
                self.decoder.reserve(self.decoder.pending());
                self.begun = Some(source.holder.charge(self.decoder.pending() as u64));
                self.granted = Some(reserving.await);
            }
            self.begun = None;
        }
        Ok(())
    }

    /// Passes the memory of its frames to `run`.
    fn charge(&mut self, run: &mut Run) {
        // If a large frame was arriving, it is the first one in this run.
        let first = self.granted.take();
        let others =
            (run.len as u64).saturating_sub(first.as_ref().map_or(0, |(_, charge)| charge.bytes()));
        run.held = first.map(|granted| Arc::new(granted) as _);
        if let Some(source) = self.source.as_ref().filter(|_| others > SMALL_MESSAGE as u64) {
            // Only a read in process is longer, and its frames are in the sender's memory.
            run.batch = Some(Arc::new(source.holder.charge(others.min(CREDIT as u64))));
        }
    }

    /// Charges the beginning of a frame that has no memory reserved yet. It may have to wait for a handler.
    fn charge_begun(&mut self) {
        let bytes = self.decoder.buffer().capacity();
        let source =
            self.source.as_ref().filter(|_| self.granted.is_none() && bytes > SMALL_MESSAGE);
        self.begun = source.map(|source| source.holder.charge(bytes as u64));
    }

    /// Reads the stream's header. This must be the first call.
    pub(crate) async fn header(
        &mut self,
    ) -> Result<(Result<Lane, UnknownLane>, u64), AssociationError> {
        let mut header = BytesMut::with_capacity(STREAM_HEADER);
        while header.len() < STREAM_HEADER {
            if !self.reader.read(&mut self.chunks).await? {
                return Err(AssociationError::Protocol("a stream ended in its header".into()));
            }
            while let Some(chunk) = self.chunks.first_mut() {
                let part = chunk.split_to(chunk.len().min(STREAM_HEADER - header.len()));
                header.extend_from_slice(&part);
                if !chunk.is_empty() {
                    break;
                }
                self.chunks.remove(0);
            }
        }
        let header = header.first_chunk().ok_or(AssociationError::Protocol(String::new()))?;
        parse_stream_header(header).map_err(AssociationError::Protocol)
    }

    /// Reads the next whole frames; returns `None` at the end of the stream.
    pub(crate) async fn run(&mut self) -> Result<Option<Run>, AssociationError> {
        let refused = |e: crate::wire::frame::FrameError| AssociationError::Protocol(e.to_string());
        loop {
            if !self.chunks.is_empty() {
                self.decoder.frugal = self
                    .source
                    .as_ref()
                    .is_some_and(|source| source.holder.account().is_under_pressure());
                if let Some(mut run) = self.decoder.push_all(&mut self.chunks).map_err(refused)? {
                    self.charge(&mut run);
                    self.charge_begun();
                    return Ok(Some(run));
                }
                let held = self.decoder.pending();
                if held > self.limit {
                    return Err(AssociationError::Protocol(format!(
                        "a message exceeds the size limit at {held} bytes"
                    )));
                }
            }
            self.claim().await?;
            if !self.reader.read(&mut self.chunks).await? {
                return match self.decoder.pending() {
                    0 => Ok(None),
                    _ => Err(AssociationError::Protocol("a lane ended in mid-frame".into())),
                };
            }
            if let (Some(buffers), Ok(Some(len @ SMALL_MESSAGE..))) =
                (&self.buffers, self.decoder.claimed())
            {
                let needed =
                    self.decoder.pending() + self.chunks.iter().map(Bytes::len).sum::<usize>();
                buffers.make_room(self.decoder.buffer(), needed, len);
            }
            self.arrivals.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Reads the control lane.
#[derive(Debug)]
pub(crate) struct ControlReader<R> {
    intake: Intake<R>,
    /// Whole messages. The next one is at the beginning of the first piece.
    pieces: VecDeque<Bytes>,
}

impl<R: LaneReader> ControlReader<R> {
    /// Opens the control lane; an error if the stream is another lane.
    pub(crate) async fn open(reader: R) -> Result<Self, AssociationError> {
        let mut intake = Intake::with_limit(reader, MAX_CONTROL + PREFIX);
        match intake.header().await? {
            (Ok(Lane::Control), _) => Ok(Self { intake, pieces: VecDeque::new() }),
            (Err(unknown), _) => Err(AssociationError::Protocol(unknown.to_string())),
            (Ok(lane), _) => Err(AssociationError::Protocol(format!(
                "the {lane} lane was opened before the hello exchange"
            ))),
        }
    }

    /// Reads the next message; returns `None` at the end of the lane.
    pub(crate) async fn next(&mut self) -> Result<Option<Control>, AssociationError> {
        while self.pieces.is_empty() {
            let Some(run) = self.intake.run().await? else { return Ok(None) };
            self.pieces = run.pieces;
        }
        let piece = &mut self.pieces[0];
        let mut rest = &piece[..];
        let message = next_frame(&mut rest).map(decode_control);
        let used = piece.len() - rest.len();
        piece.advance(used);
        if piece.is_empty() {
            self.pieces.pop_front();
        }
        let incomplete = || AssociationError::Protocol("an incomplete control message".into());
        message.ok_or_else(incomplete)?.map(Some)
    }
}

fn decode_control(message: &[u8]) -> Result<Control, AssociationError> {
    Control::decode(message).map_err(|error| AssociationError::Protocol(error.to_string()))
}
