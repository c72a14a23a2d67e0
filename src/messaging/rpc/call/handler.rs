//! The user's handlers for calls.

use std::any::Any;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::CallError;
use crate::messaging::rpc::feed::pushed::Rest;
use crate::payload::raw;
use crate::peer::Peer;
use crate::util::tasks::BoxFuture;
use crate::util::text::error_text;
use crate::wire::call::{put_copied, put_shared, response};
use crate::wire::frame::{CHUNK, PREFIX};
use crate::wire::message::Message;
use crate::wire::typed::is_error;

/// A user's handler for the calls of one name.
pub(crate) struct CallHandler(pub(crate) Respond);

/// Gets the caller, the name and the encoded request.
type Respond = Box<dyn Fn(Peer, &str, Bytes) -> Responding + Send + Sync>;

/// Makes the encoded response.
type Responding = BoxFuture<'static, Result<Response, CallError>>;

/// An encoded response.
pub(crate) enum Response {
    Raw(Message),
    Typed(Message),
    /// The first part of a gRPC response, which is a typed payload, and its further parts.
    #[cfg_attr(not(feature = "tonic"), expect(dead_code))]
    Continued(Message, Box<Rest>),
}

impl Response {
    /// Whether it holds the error of a typed handler.
    pub(super) fn is_error(&self) -> bool {
        match self {
            Self::Raw(_) => false,
            Self::Typed(message) | Self::Continued(message, _) => {
                is_error(&message.buf[PREFIX + 1..])
            }
        }
    }
}

impl CallHandler {
    pub(super) fn respond(&self, from: Peer, name: &str, request: Bytes) -> Responding {
        (self.0)(from, name, request)
    }

    pub(crate) fn from_async<Q, F, R>(handler: F) -> Self
    where
        Q: DeserializeOwned + Send + 'static,
        F: Fn(Peer, Q) -> R + Send + Sync + 'static,
        R: Future<Output: Serialize> + Send + 'static,
    {
        Self::new(decode, handler, |value| encode(&value))
    }

    pub(crate) fn from_fallible<Q, F, R, A, E>(handler: F) -> Self
    where
        Q: DeserializeOwned + Send + 'static,
        F: Fn(Peer, Q) -> R + Send + Sync + 'static,
        R: Future<Output = Result<A, E>> + Send + 'static,
        A: Serialize,
        E: Display,
    {
        Self::new(decode, handler, |result: Result<A, E>| {
            let value = result.map_err(error_text)?;
            encode(&value)
        })
    }

    pub(crate) fn from_bytes<F, R, A, E>(handler: F) -> Self
    where
        F: Fn(Peer, Bytes) -> R + Send + Sync + 'static,
        R: Future<Output = Result<A, E>> + Send + 'static,
        A: AsRef<[u8]>,
        E: Display,
    {
        let handler = move |from, request| {
            let responding = handler(from, request);
            async move { responding.await.map_err(error_text) }
        };
        Self::with_shared_bytes(handler)
    }

    /// Sends large [`Bytes`] and vectors without a copy. Other types need not be `Send`, so they are copied.
    fn with_shared_bytes<F, R>(handler: F) -> Self
    where
        F: Fn(Peer, Bytes) -> R + Send + Sync + 'static,
        R: Future<Output: RawResult> + Send + 'static,
    {
        Self::new(Ok, handler, |mut result: R::Output| {
            if result.bytes()?.len() > CHUNK
                && let Some(payload) = take::<Bytes>(&mut result)
                    .or_else(|| take::<Vec<u8>>(&mut result))
                    .or_else(|| take::<Arc<[u8]>>(&mut result))
            {
                return response(|buf| Ok(put_shared(payload, buf)))
                    .map(Response::Raw)
                    .map_err(error_text);
            }
            let bytes = result.bytes()?;
            response(|buf| put_copied(bytes, buf)).map(Response::Raw).map_err(error_text)
        })
    }

    /// `encode` makes the response of what the handler returns, or says why there is none.
    pub(crate) fn new<Q, F, R>(
        decode: fn(Bytes) -> Result<Q, String>,
        handler: F,
        encode: impl Fn(R::Output) -> Result<Response, String> + Send + Sync + 'static,
    ) -> Self
    where
        Q: Send + 'static,
        F: Fn(Peer, Q) -> R + Send + Sync + 'static,
        R: Future + Send + 'static,
    {
        let shared = Arc::new((handler, encode));
        Self(Box::new(move |from, _, request| {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (handler, encode) = &*shared;
                let request = decode(request).map_err(CallError::QuestionRefused)?;
                encode(handler(from, request).await).map_err(CallError::Failed)
            })
        }))
    }
}

/// What a handler of raw bytes returns.
trait RawResult {
    fn bytes(&self) -> Result<&[u8], String>;
}

impl<A: AsRef<[u8]>> RawResult for Result<A, String> {
    fn bytes(&self) -> Result<&[u8], String> {
        self.as_ref().map(A::as_ref).map_err(String::clone)
    }
}

/// Takes the payload out of a [`RawResult`], if it is an `A`.
fn take<A: AsRef<[u8]> + Default + Send + 'static>(result: &mut dyn Any) -> Option<Bytes> {
    let payload = result.downcast_mut::<Result<A, String>>()?.as_mut().ok()?;
    Some(Bytes::from_owner(std::mem::take(payload)))
}

fn encode(value: &impl Serialize) -> Result<Response, String> {
    response(|buf| raw::encode(value, buf).map(|()| None)).map(Response::Raw).map_err(error_text)
}

fn decode<Q: DeserializeOwned>(request: Bytes) -> Result<Q, String> {
    raw::decode(&request)
}
