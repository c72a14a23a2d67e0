//! [`Parts`]: a body that is being sent.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::Body as _;
use tokio::task::coop::unconstrained;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{code_in, encode_headers};
use crate::node_state::memory::{Charge, Holder};
use crate::payload::grpc::{MAX_STREAMED_DATA, Part};
use crate::wire::MAX_FRAME;
use crate::wire::frame::CHUNK;

/// The most data in a call's request or response, in bytes. It leaves space for headers, trailers and a context.
const MAX_WHOLE: usize = MAX_FRAME - 4 * CHUNK;

/// A body that yields more frames than this without a pause is a stream, however small they are.
const MAX_READY_FRAMES: usize = 64;

pub(super) struct Parts {
    /// `None` once it has ended.
    body: Option<Body>,
    /// What was taken from the body, and is not sent yet.
    data: VecDeque<Bytes>,
    /// The length of the body's longest data. tonic keeps that buffer until the body is dropped.
    buffer_bytes: u64,
    /// For that buffer, or for all of `data` if that is more. Set once the body is a stream.
    memory: Option<Charge>,
    end: Option<Result<HeaderMap, Status>>,
    /// The status of the trailers that were sent, unless that is `Ok`.
    pub(super) failure: Option<Code>,
}

impl Parts {
    /// Takes what is ready of `body`, as long as it may be a single message.
    pub(super) async fn new(body: Body) -> Self {
        let mut parts = Self {
            body: Some(body),
            data: VecDeque::new(),
            buffer_bytes: 0,
            memory: None,
            end: None,
            failure: None,
        };
        let take_ready = poll_fn(|cx| {
            while parts.body.is_some() && parts.may_be_whole() && parts.poll_body(cx).is_ready() {}
            Poll::Ready(())
        });
        // Once the task's budget is used up, a body that is complete would look like a stream.
        unconstrained(take_ready).await;
        parts
    }

    /// Charges the body's buffer to `holder` from now on. At first that leaves out the part that the response is charged with.
    pub(super) fn charge(&mut self, holder: &Arc<Holder>) {
        self.memory = Some(holder.charge(self.len() as u64));
    }

    fn len(&self) -> usize {
        self.data.iter().map(Bytes::len).sum()
    }

    fn may_be_whole(&self) -> bool {
        self.len() <= if self.data.len() > 1 { CHUNK } else { MAX_WHOLE }
            && self.data.len() <= MAX_READY_FRAMES
    }

    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(body) = &mut self.body else { return Poll::Ready(()) };
        self.end =
            match ready!(Pin::new(body).poll_frame(cx)).map(|frame| frame.map(|f| f.into_data())) {
                Some(Ok(Ok(data))) => {
                    self.buffer_bytes = self.buffer_bytes.max(data.len() as u64);
                    self.data.push_back(data);
                    return Poll::Ready(());
                }
                Some(Ok(Err(other))) => other.into_trailers().ok().map(Ok),
                Some(Err(status)) => Some(Err(status)),
                None => None,
            };
        self.body = None;
        Poll::Ready(())
    }

    /// Whether the body has ended, so that its next part is its only one.
    pub(super) fn is_whole(&self) -> bool {
        self.body.is_none()
    }

    /// Why the body has failed, if it has.
    pub(super) fn take_error(&mut self) -> Option<Status> {
        self.end.take_if(|end| end.is_err())?.err()
    }

    /// The first part: the whole body if it [`is_whole`](Self::is_whole), or else some data if that is ready.
    pub(super) fn first(&mut self) -> Part {
        if !self.is_whole() {
            return Part { data: self.piece().unwrap_or_default(), ..Part::default() };
        }
        let data = match self.data.len() {
            ..=1 => self.data.pop_front().unwrap_or_default(),
            _ => Vec::from(std::mem::take(&mut self.data)).concat().into(),
        };
        Part { data, ..self.last().unwrap_or_default() }
    }

    fn piece(&mut self) -> Option<Bytes> {
        match self.data.front_mut()? {
            data if data.len() > MAX_STREAMED_DATA => Some(data.split_to(MAX_STREAMED_DATA)),
            _ => self.data.pop_front(),
        }
    }

    /// The next data. After `None`, there may be an [error](Self::take_error) or a [last part](Self::last).
    pub(super) fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Part>> {
        if self.data.is_empty() {
            let polled = self.poll_body(cx);
            self.update_charge();
            ready!(polled);
        }
        let (buffers, piece) = (self.data.len(), self.piece());
        // The pieces of a message share its buffer, which is free only after the last one.
        if buffers > self.data.len().max(1) {
            self.update_charge();
        }
        Poll::Ready(piece.map(|data| Part { data, ..Part::default() }))
    }

    fn update_charge(&mut self) {
        let bytes = self.buffer_bytes.max(self.len() as u64);
        self.memory.iter_mut().for_each(|memory| memory.set(bytes));
    }

    /// The next part of a response.
    pub(super) fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Option<Part>> {
        self.poll_data(cx).map(|part| part.or_else(|| self.last()))
    }

    /// The part with the trailers, which hold the body's error if it has failed.
    fn last(&mut self) -> Option<Part> {
        let of_status = |status: Status| status.into_http::<()>().into_parts().0.headers;
        let trailers = self.end.take()?.unwrap_or_else(of_status);
        let encoded = encode_headers(&trailers);
        let code = encoded.as_ref().err().map(Status::code).or(code_in(&trailers));
        self.failure = code.filter(|code| *code != Code::Ok);
        let trailers = encoded.or_else(|too_large| encode_headers(&of_status(too_large))).ok()?;
        Some(Part { trailers, ..Part::default() })
    }
}
