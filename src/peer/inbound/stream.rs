//! Reads a received stream: its header, and then whole frames. Also reads the messages of the control lane.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::poll_immediate;
use tokio::task::coop::unconstrained;

use crate::backend::LaneReader;
use crate::config::memory_plan::SMALL_MESSAGE;
use crate::error::AssociationError;
use crate::node_state::buffers::Buffers;
use crate::node_state::memory::Charge;
use crate::peer::inbound::{Grant, LargeFrames};
use crate::wire::control::{Control, MAX_CONTROL, STREAM_HEADER, parse_stream_header};
use crate::wire::first_release;
use crate::wire::frame::{CHUNK, FrameDecoder, MAX_FRAME, PREFIX, Run, next_frame};
use crate::wire::lane::{Lane, UnknownLane};

/// How many bytes one read may borrow from the node's memory.
const BATCH: usize = 192 * 1024;

/// Reads one lane's stream.
#[derive(Debug)]
pub(crate) struct Intake<R> {
    reader: R,
    chunks: Vec<Bytes>,
    decoder: FrameDecoder,
    /// How many bytes of an incomplete frame may be gathered.
    limit: usize,
    /// Where the lane gets capacity for large frames; `None` if it needs none.
    large: Option<LargeFrames>,
    /// `None` if the decoder may size all buffers by itself.
    buffers: Option<Arc<Buffers>>,
    /// The capacity of the large frame that is arriving.
    granted: Option<Grant>,
    /// The memory of the latest read, until its incomplete frame has a grant.
    batch: Option<Arc<Charge>>,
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
            large: None,
            buffers: None,
            granted: None,
            batch: None,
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

    /// Makes large frames get their capacity from `large` from now on.
    pub(crate) fn ask(&mut self, large: LargeFrames) {
        self.decoder.frugal = large.bounded_memory().is_some();
        self.large = Some(large);
    }

    /// Forgets what has arrived, and gives its capacity back.
    pub(crate) fn into_reader(self) -> R {
        self.reader
    }

    /// If a large frame has begun to arrive, waits for its capacity.
    async fn claim(&mut self) -> Result<(), AssociationError> {
        let Some(large) = self.large.as_ref().filter(|_| self.granted.is_none()) else {
            return Ok(());
        };
        let claimed = self.decoder.claimed();
        let claimed = claimed.map_err(|e| AssociationError::Protocol(e.to_string()))?;
        if let Some(len) = claimed {
            let mut granting = pin!(large.grant(len));
            let at_once = poll_immediate(unconstrained(granting.as_mut())).await;
            self.granted = match at_once {
                Some(granted) => granted,
                None => {
                    // Hundreds of lanes may wait, so this one keeps only what has arrived.
                    self.decoder.reserve(self.decoder.pending());
                    granting.await
                }
            };
            if self.granted.as_ref().is_some_and(Grant::is_backed) {
                self.decoder.reserve(len);
            }
        }
        Ok(())
    }

    /// Under `total_memory` reads are short. Extends a full one, if the node has memory to spare.
    fn extend_read(&mut self) {
        let len = |chunks: &[Bytes]| chunks.iter().map(Bytes::len).sum::<usize>();
        if let Some(memory) = self.large.as_ref().and_then(LargeFrames::bounded_memory)
            && len(&self.chunks) == SMALL_MESSAGE
            && let Some(mut batch) = memory.batch(BATCH)
        {
            self.reader.read_buffered(BATCH, &mut self.chunks);
            batch.shrink_to(len(&self.chunks) as u64);
            self.batch = Some(batch.into());
        }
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
                if let Some(mut run) = self.decoder.push_all(&mut self.chunks).map_err(refused)? {
                    // If a large frame was arriving, it is the first one in this run.
                    run.held = self.granted.take().map(|grant| Arc::new(grant) as _);
                    run.batch = self.batch.clone().map(|batch| batch as _);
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
            self.batch = None;
            if !self.reader.read(&mut self.chunks).await? {
                return match self.decoder.pending() {
                    0 => Ok(None),
                    _ => Err(AssociationError::Protocol("a lane ended in mid-frame".into())),
                };
            }
            self.extend_read();
            if let (Some(buffers), Ok(Some(len @ CHUNK..))) =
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
    Control::decode(message).map_err(|error| {
        if first_release::is_hello(message) {
            return AssociationError::Version(first_release::CAUSE.into());
        }
        AssociationError::Protocol(error.to_string())
    })
}
