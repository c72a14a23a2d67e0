//! [`Receiver`]: the response that a client receives, as a body.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future;
use http::{HeaderMap, Response, StatusCode};
use http_body::Frame as BodyFrame;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Status};

use super::codes::CodeCounter;
use super::parts::Parts;
use super::rest::Rest;
use super::{code_in, decode_headers, decode_item, status_for};
use crate::admission::DEFAULT_TIMEOUT;
use crate::error::CallError;
use crate::messaging::rpc::typed_stream::frames::FrameReader;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::payload::grpc::Part;
use crate::peer::Peer;
use crate::peer::pipeline::intercept::Failure;
use crate::peer::pipeline::stats::{Measured, Side};
use crate::transport::ClusterTransport;
use crate::typed::frames::encode_value;
use crate::typed::open_stream::OpenStream;
use crate::util::tasks::until;
use crate::util::yielding::Turn;
use crate::wire::items::{Abort, Frame, Kind};

/// The response to an RPC that went as a call.
pub(super) struct Responded {
    pub(super) first: Part,
    /// Unless `first` is the whole response.
    pub(super) rest: Option<Rest>,
    pub(super) peer: Peer,
    pub(super) path: Arc<str>,
    pub(super) deadline: Option<Instant>,
}

pub(super) struct Receiver {
    /// What is left of the latest part. `None` before the first one.
    part: Option<Part>,
    /// `None` once the last part has come.
    source: Option<Source>,
    deadline: Option<Pin<Box<Sleep>>>,
    turn: Turn,
    /// Until the status is known.
    counter: Option<CodeCounter>,
    /// The node of a plain client, which the RPC keeps alive.
    client: Option<ClusterTransport>,
}

enum Source {
    /// With the server and the RPC's path.
    Rest(Box<(Rest, Peer, Arc<str>)>),
    Stream(Box<Stream>),
}

/// An RPC that goes as a stream, and that the server has accepted.
pub(super) struct Stream {
    pub(super) reader: FrameReader,
    pub(super) sending: Sending,
    pub(super) measured: Measured,
    pub(super) deadline: Option<Instant>,
    pub(super) load: Option<OpenStream>,
}

/// Sends the messages of a request.
pub(super) struct Sending {
    writer: FrameWriter,
    /// Has the task that does it, until that has ended.
    task: JoinSet<Result<(), Status>>,
}

impl Sending {
    pub(super) fn new(writer: FrameWriter) -> Self {
        Self { writer, task: JoinSet::new() }
    }

    /// The request goes on while nobody polls the response, as with tonic's transport.
    pub(super) fn start(&mut self, request: Option<Parts>) {
        if let Some(request) = request {
            self.task.spawn_on(send(request, self.writer.clone()), &self.writer.node.application);
        }
    }

    /// Fails if the request's body has.
    fn poll(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        match self.task.poll_join_next(cx) {
            Poll::Ready(Some(Ok(sent))) => sent,
            Poll::Ready(Some(Err(_))) => {
                Err(Status::cancelled("the request's stream has panicked or was dropped"))
            }
            _ => Ok(()),
        }
    }
}

impl Receiver {
    pub(super) fn of_call(Responded { first, rest, peer, path, deadline }: Responded) -> Self {
        let source = rest.map(|rest| Source::Rest(Box::new((rest, peer, path))));
        let deadline = deadline.filter(|_| source.is_some());
        Self::new(Some(first), source, deadline)
    }

    pub(super) fn of_stream(stream: Stream) -> Self {
        let deadline = stream.deadline;
        Self::new(None, Some(Source::Stream(Box::new(stream))), deadline)
    }

    fn new(part: Option<Part>, source: Option<Source>, deadline: Option<Instant>) -> Self {
        let deadline = deadline.map(|at| Box::pin(sleep_until(at)));
        Self { part, source, deadline, turn: Turn::default(), counter: None, client: None }
    }

    /// Waits for the headers. From then on, the body counts the status and keeps the `client` alive.
    pub(super) async fn into_response(
        mut self,
        counter: Option<CodeCounter>,
        client: Option<ClusterTransport>,
    ) -> Result<Response<Body>, Status> {
        if self.part.is_none() {
            poll_fn(|cx| self.poll_part(cx)).await?;
        }
        let first = self.part.get_or_insert_default();
        let status = StatusCode::from_u16(first.status.unwrap_or(200));
        let status =
            status.map_err(|_| Status::internal("the response has an invalid HTTP status"))?;
        let headers = decode_headers(&first.headers).map_err(status_for)?;
        (self.counter, self.client) = (counter, client);
        self.end_by(&headers);
        let mut response = Response::new(Body::new(self));
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        *response.version_mut() = http::Version::HTTP_2;
        Ok(response)
    }

    /// Waits for the next part, or for the end of the source.
    fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let is_late =
            self.deadline.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
        let next = match &mut self.source {
            None => Ok(None),
            Some(_) if is_late => Err(CallError::DeadlinePassed),
            Some(Source::Rest(rest)) => ready!(self.turn.poll(cx, |cx| rest.0.poll(cx))),
            Some(Source::Stream(stream)) => match stream.sending.poll(cx) {
                Ok(()) => ready!(self.turn.poll(cx, |cx| stream.reader.poll(cx))),
                Err(status) => {
                    self.end(Err(Failure::CANCELLED));
                    return Poll::Ready(Err(status));
                }
            },
        };
        let next = next.and_then(|frame| frame.map(part_of).transpose());
        match &next {
            Ok(Some(_)) => {}
            Ok(None) => self.end(Ok(())),
            Err(error) => self.end(Err(error.into())),
        }
        Poll::Ready(next.map(|part| self.part = part).map_err(status_for))
    }

    /// Ends the RPC if these headers or trailers have its status.
    fn end_by(&mut self, fields: &HeaderMap) {
        if let Some(code) = code_in(fields) {
            self.count(code);
            self.end(if code == Code::Ok { Ok(()) } else { Err(Failure::APPLICATION) });
        }
    }

    fn count(&mut self, code: Code) {
        if let Some(counter) = self.counter.take() {
            counter.count(code);
        }
    }

    fn end(&mut self, outcome: Result<(), Failure>) {
        match self.source.take() {
            // The metrics have counted the call as a success, so only a failure is news.
            Some(Source::Rest(rest)) => {
                let (_, server, path) = &*rest;
                if let (Err(failure), Some(pipeline)) = (outcome, server.core.pipeline.upgrade()) {
                    pipeline.stats.count_late(Side::Client, path, failure);
                }
            }
            Some(Source::Stream(mut stream)) => {
                stream.measured.end(outcome);
                stream.load.take().into_iter().for_each(|load| load.end_grpc(outcome.is_ok()));
                // A task of the handler may still read the request, and dropping the stream would cancel it.
                if outcome.is_ok() || outcome == Err(Failure::APPLICATION) {
                    stream.discard_response(false, self.client.take());
                }
            }
            None => {}
        }
    }
}

impl http_body::Body for Receiver {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<BodyFrame<Bytes>, Status>>> {
        loop {
            let part = self.part.get_or_insert_default();
            if let Some(data) = part.take_data() {
                return Poll::Ready(Some(Ok(BodyFrame::data(data))));
            }
            if !part.trailers.is_empty() {
                let trailers =
                    decode_headers(&std::mem::take(&mut part.trailers)).map_err(status_for)?;
                self.end_by(&trailers);
                return Poll::Ready(Some(Ok(BodyFrame::trailers(trailers))));
            }
            if self.source.is_none() {
                return Poll::Ready(None);
            }
            ready!(self.poll_part(cx)).inspect_err(|status| self.count(status.code()))?;
        }
    }

    /// A proxy needs this, because a status in the headers must end its HTTP/2 stream.
    fn is_end_stream(&self) -> bool {
        let is_empty = |part: &Part| !part.has_data() && part.trailers.is_empty();
        self.source.is_none() && self.part.as_ref().is_none_or(is_empty)
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        // As with tonic's transport, a client may drop the responses and go on sending.
        if let (Some(Source::Stream(stream)), Some(_)) = (self.source.take(), &self.part) {
            stream.discard_response(true, self.client.take());
        }
    }
}

/// The frame that accepts the rest of a response is an empty part.
fn part_of(frame: Frame) -> Result<Part, CallError> {
    match frame.kind {
        Kind::Accepted => Ok(Part::default()),
        Kind::Item => decode_item(frame),
        _ => Err(CallError::aborted(Abort::parse(&frame))),
    }
}

impl Stream {
    /// In a task, reads the response to its end, and goes on sending for as long as the server reads. If the response
    /// `is_abandoned`, the RPC is cancelled once its request has been sent or stopped.
    fn discard_response(self, is_abandoned: bool, client: Option<ClusterTransport>) {
        let Self { mut reader, sending, deadline, measured, load } = self;
        let FrameWriter { monitor: Some(monitor), node, .. } = &sending.writer else { return };
        let (runtime, stopped) = (node.runtime.clone(), Arc::clone(monitor).sending_ended());
        let mut task = sending.task;
        let rest = async move {
            let _client = client;
            let read = async { while let Ok(Some(_)) = poll_fn(|cx| reader.poll(cx)).await {} };
            let mut sent = future::select(Box::pin(task.join_next()), stopped);
            tokio::select! {
                biased;
                () = read => drop((measured, load)),
                _ = &mut sent, if is_abandoned => return,
                () = sleep(DEFAULT_TIMEOUT), if !is_abandoned => return,
            }
            sent.await;
        };
        runtime.spawn(async move { until(deadline, pin!(rest)).await });
    }
}

/// Sends the messages of a request. If the server stops reading, its response says why.
async fn send(mut request: Parts, writer: FrameWriter) -> Result<(), Status> {
    let Some(mut writer) = writer.into_inner().await else { return Ok(()) };
    let mut turn = Turn::default();
    while let Some(part) = turn.run(poll_fn(|cx| request.poll_data(cx))).await {
        let mut frame = encode_value(Kind::Item, &part).map_err(status_for)?;
        drop(part);
        if turn.run(writer.write_shared(&mut frame)).await.is_err() {
            return Ok(());
        }
    }
    // Dropping the writer resets the stream.
    request.take_error().map_or(Ok(()), Err)?;
    let _ = writer.shutdown().await;
    Ok(())
}
