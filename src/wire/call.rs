//! Calls on the wire. Outside a [batch](super::batch), a call has a bidirectional stream of its own: the request goes one
//! way, and the response the other way. Each is one message with its length in front, and the stream ends after it.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::util::text::escape_truncated;
use crate::wire::FrameError;
use crate::wire::bidi::{Kind, Tier};
use crate::wire::codec::{self, Fields, put_bytes};
use crate::wire::context::{MAX_CONTEXT, VALUES, Values};
use crate::wire::frame::{CHUNK, PREFIX, check_len};
use crate::wire::message::{Appended, Message, SharedPart};
use crate::wire::typed::is_error;

/// A caller that waits for [`CONTINUE`] first sends so many bytes of its request after the kind.
pub(crate) const HEADER_BYTES: usize = 1024;

/// Asks the caller for the rest of its request. No response has this length.
pub(crate) const CONTINUE: [u8; PREFIX] = [0; PREFIX];

/// The method with which every node lists its handlers.
pub const LIST: &str = "cluster-quic/list";

/// Where a request holds the time until its deadline.
const TIME_LEFT: std::ops::Range<usize> = PREFIX + 1..PREFIX + 9;

/// The first byte of a response if the handler has returned a value.
const OK: u8 = 0;

/// Why a call has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    NoHandler = 1,
    Failed = 2,
    Undecodable = 3,
    ShuttingDown = 4,
    Overloaded = 5,
    /// By an interceptor.
    Refused = 6,
}

impl Refusal {
    /// Reasons that this version does not know count as a failure.
    pub(crate) fn from_byte(byte: u8) -> Self {
        let known = [
            Self::NoHandler,
            Self::Undecodable,
            Self::ShuttingDown,
            Self::Overloaded,
            Self::Refused,
        ];
        known.into_iter().find(|refusal| *refusal as u8 == byte).unwrap_or(Self::Failed)
    }
}

/// A request as it was received.
pub(crate) struct Request<'a> {
    pub(crate) name: &'a str,
    /// The time until the caller's deadline, when the request was sent.
    pub(crate) time_left: Duration,
    pub(crate) extensions: RequestExtensions,
    pub(crate) payload: &'a [u8],
}

#[derive(Default)]
pub(crate) struct RequestExtensions {
    pub(crate) trace: Trace,
    pub(crate) values: Values,
    pub(crate) priority: Option<Priority>,
}

/// What the first bytes of a request say. They may end before its name or its extensions do.
pub(crate) struct Header<'a> {
    pub(crate) name: Option<&'a str>,
    pub(crate) time_left: Duration,
    pub(crate) priority: Option<Priority>,
}

/// A random number that the calls of one fan-out share. Overloaded nodes serve the lowest first, so they all shed the same calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Priority(pub(crate) u16);

/// The caller's span, as W3C Trace Context describes it. Both texts are empty if there is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Trace {
    pub(crate) parent: String,
    pub(crate) state: String,
}

/// The extensions of a request that hold the parts of a [`Trace`].
const TRACE_PARENT: u16 = 1;
const TRACE_STATE: u16 = 2;
/// The extension that holds a [`Priority`].
const PRIORITY: u16 = 5;

/// How long the extensions of a request may be. Decoding them takes time before anything is known of the call.
const MAX_EXTENSIONS: usize = 2 * MAX_TRACE + MAX_CONTEXT + 32;
/// Each part of a trace is shorter.
const MAX_TRACE: usize = 2048;

/// Encodes a request. `payload` appends its payload.
pub(crate) fn request(
    name: &str,
    trace: &Trace,
    payload: impl FnOnce(&mut BytesMut) -> Appended,
) -> Result<Message, FrameError> {
    Message::new(|buf| {
        buf.put_u8(Kind::Call(Tier::OUTERMOST).to_byte());
        buf.put_u64(0);
        check_len(buf.len() - PREFIX + name.len())?;
        put_bytes(buf, name.as_bytes());
        let listed = [(TRACE_PARENT, &trace.parent), (TRACE_STATE, &trace.state)];
        let fits = |text: &String| (1..MAX_TRACE).contains(&text.len());
        let listed: Vec<_> = listed.into_iter().filter(|(_, text)| fits(text)).collect();
        let mut extensions = BytesMut::new();
        if !listed.is_empty() {
            codec::encode(&listed, &mut extensions)?;
        }
        put_bytes(buf, &extensions);
        payload(buf)
    })
}

/// Adds a context's values and priority to an encoded request.
pub(crate) fn with_context(
    request: Message,
    values: &Values,
    priority: Option<Priority>,
) -> Result<Message, FrameError> {
    request.rewrite(|request, buf| {
        let mut fields = Fields::of(&request[TIME_LEFT.end..]);
        let (name, extensions) = (fields.bytes()?, fields.bytes()?);
        // The list so far has at most the two parts of a trace, so its length takes one byte, as each id does.
        let (count, listed) = extensions.split_first().unwrap_or((&0, &[]));
        let priority = priority.map(|Priority(priority)| priority.to_be_bytes());
        let added = [(VALUES, values.encoded()), (PRIORITY, priority.as_slice().as_flattened())];
        let added = || added.into_iter().filter(|(_, content)| !content.is_empty());
        let lengths =
            added().map(|(_, content)| 1 + codec::varint_len(content.len()) + content.len());
        buf.put_slice(&request[PREFIX..TIME_LEFT.end]);
        put_bytes(buf, name);
        codec::put_len(buf, 1 + listed.len() + lengths.sum::<usize>());
        buf.put_u8(count + added().count() as u8);
        buf.put_slice(listed);
        for (id, content) in added() {
            buf.put_u8(id as u8);
            put_bytes(buf, content);
        }
        buf.put_slice(fields.rest());
        Ok(())
    })
}

/// Writes into an encoded request how much time is left until its deadline.
pub(crate) fn set_time_left(request: &mut BytesMut, left: Duration) {
    let millis = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
    request[TIME_LEFT].copy_from_slice(&millis.to_be_bytes());
}

/// Decodes a request without its length and the first byte. `None` if it is malformed.
pub(crate) fn read_request(message: &[u8]) -> Option<Request<'_>> {
    let (millis, rest) = message.split_first_chunk()?;
    let mut fields = Fields::of(rest);
    let name = fields.text("").ok()?;
    let extensions = read_extensions(fields.bytes().ok()?);
    let payload = fields.rest();
    let time_left = Duration::from_millis(u64::from_be_bytes(*millis));
    Some(Request { name, time_left, extensions, payload })
}

/// Like [`read_request`], for the beginning of a request.
pub(crate) fn read_header(header: &[u8]) -> Option<Header<'_>> {
    let (millis, rest) = header.split_first_chunk()?;
    let name = Fields::of(rest).text("").ok();
    let priority = read_request(header).and_then(|request| request.extensions.priority);
    Some(Header { name, time_left: Duration::from_millis(u64::from_be_bytes(*millis)), priority })
}

/// Ignores extensions that this version does not know or cannot read, and all of them if they are longer than
/// `MAX_EXTENSIONS`.
fn read_extensions(extensions: &[u8]) -> RequestExtensions {
    let mut read = RequestExtensions::default();
    if extensions.is_empty() || extensions.len() > MAX_EXTENSIONS {
        return read;
    }
    let listed: Vec<(u16, &[u8])> = codec::decode(extensions).unwrap_or_default();
    for (id, content) in listed {
        let text = || str::from_utf8(content).unwrap_or_default().to_owned();
        match (id, content) {
            (TRACE_PARENT, _) => read.trace.parent = text(),
            (TRACE_STATE, _) => read.trace.state = text(),
            (VALUES, _) => read.values = Values::decode(content).unwrap_or_default(),
            (PRIORITY, &[high, low]) => {
                read.priority = Some(Priority(u16::from_be_bytes([high, low])))
            }
            _ => {}
        }
    }
    read
}

/// Encodes a response. `payload` appends its payload.
pub(crate) fn response(
    payload: impl FnOnce(&mut BytesMut) -> Appended,
) -> Result<Message, FrameError> {
    Message::new(|buf| {
        buf.put_u8(OK);
        payload(buf)
    })
}

/// Appends a payload of raw bytes to a message's buffer, unless the message would be too large.
pub(crate) fn put_copied(payload: &[u8], buf: &mut BytesMut) -> Appended {
    check_len(buf.len() - PREFIX + payload.len())?;
    buf.put_slice(payload);
    Ok(None)
}

/// Appends a payload of raw bytes, or shares it if it is large.
pub(crate) fn put_shared(payload: Bytes, buf: &mut BytesMut) -> Option<SharedPart> {
    if payload.len() > CHUNK {
        return Some(SharedPart { bytes: payload, tail: 0 });
    }
    buf.put_slice(&payload);
    None
}

/// Whether a response without its length holds a value, and no error of the application.
pub(crate) fn is_success(response: &[u8], typed: bool) -> bool {
    matches!(response, [OK, payload @ ..] if !(typed && is_error(payload)))
}

/// Encodes the reason why there is no response.
pub(crate) fn refuse(refusal: Refusal, text: &str) -> Message {
    let text = &text.as_bytes()[..text.len().min(MAX_TEXT)];
    let mut buf = BytesMut::with_capacity(PREFIX + 1 + text.len());
    buf.put_u32(1 + text.len() as u32);
    buf.put_u8(refusal as u8);
    buf.put_slice(text);
    buf.into()
}

/// The greatest length in bytes of the text that explains a refusal.
const MAX_TEXT: usize = 1024;

/// Splits a response without its length into its payload, or the reason why there is none.
pub(crate) fn read_response(mut message: Bytes) -> Result<Bytes, (Refusal, String)> {
    let refusal = match message.first() {
        Some(&OK) => {
            // Unlike a slice, this allocates no reference count.
            message.advance(1);
            return Ok(message);
        }
        first => first.copied().map_or(Refusal::Failed, Refusal::from_byte),
    };
    // The peer chose the text, and it ends up in our logs: keep it short and on one line.
    let text = String::from_utf8_lossy(message.get(1..).unwrap_or_default());
    let text = escape_truncated(&text, MAX_TEXT);
    Err((refusal, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::bidi::announced;

    fn content(message: Message) -> Bytes {
        let (prefix, content) = message.buf.split_first_chunk().unwrap();
        assert_eq!(announced(*prefix), Some(content.len()));
        Bytes::copy_from_slice(content)
    }

    #[test]
    fn a_request_and_its_response_come_back_as_they_were() {
        let payload = |buf: &mut BytesMut| {
            buf.put_slice(b"key");
            Ok(None)
        };
        let trace = Trace { parent: "00-1".into(), state: String::new() };
        let mut sent = request("kv/get", &trace, payload).unwrap();
        let values = Values::from_iter([("token", &*"x".repeat(MAX_CONTEXT - 13))]);
        sent = with_context(sent, &values, Some(Priority(7))).unwrap();
        set_time_left(&mut sent.buf, Duration::from_millis(1500));
        let sent = content(sent).slice(1..);
        let read = read_request(&sent).unwrap();
        assert_eq!((read.name, read.payload), ("kv/get", &b"key"[..]));
        assert!(read.extensions.values == values && read.extensions.priority == Some(Priority(7)));
        assert_eq!((read.time_left, read.extensions.trace), (Duration::from_millis(1500), trace));
        assert_eq!(read_response(content(response(payload).unwrap())).unwrap(), "key");
        for refusal in
            [Refusal::NoHandler, Refusal::Failed, Refusal::Undecodable, Refusal::ShuttingDown]
        {
            let read = read_response(content(refuse(refusal, "why\nnot")));
            assert_eq!(read, Err((refusal, r"why\nnot".into())));
        }
    }

    /// A trace's state may be of any length, and must not cost the trace.
    #[test]
    fn what_is_too_long_for_the_extensions_is_left_out() {
        let trace = Trace { parent: "00-1".into(), state: "x".repeat(MAX_EXTENSIONS) };
        let sent = content(request("a", &trace, |_| Ok(None)).unwrap()).slice(1..);
        let read = read_request(&sent).unwrap().extensions.trace;
        assert_eq!(read, Trace { parent: "00-1".into(), state: String::new() });
        let mut long = BytesMut::new();
        codec::encode(&vec![(TRACE_PARENT, "x".repeat(MAX_EXTENSIONS))], &mut long).unwrap();
        assert_eq!(read_extensions(&long).trace, Trace::default());
    }

    #[test]
    fn the_example_in_the_documentation_is_what_this_code_writes() {
        let page = include_str!("../../docs/wire.md");
        let (_, example) = page.split_once("This asks `kv/get`").unwrap();
        let lines = example.split("```").nth(1).unwrap().lines().skip(1);
        let hex = lines.flat_map(|line| line.split("  ").next().unwrap().split_whitespace());
        let documented: Vec<_> = hex.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
        let mut written =
            request("kv/get", &Trace::default(), |buf| codec::encode("a", buf).map(|()| None))
                .unwrap()
                .buf;
        set_time_left(&mut written, Duration::from_millis(1500));
        written.extend_from_slice(
            &response(|buf| codec::encode(&Some("1"), buf).map(|()| None)).unwrap().buf,
        );
        assert_eq!(documented, written);
    }

    #[test]
    fn what_is_too_large_is_not_encoded_to_its_end() {
        let mut buf = BytesMut::new();
        let error = codec::encode(&vec!["x".repeat(1 << 20); 40], &mut buf).unwrap_err();
        assert!(matches!(error, FrameError::TooLarge { .. }), "{error}");
        assert!(buf.len() <= crate::wire::MAX_FRAME);
    }

    #[test]
    fn malformed_requests_are_refused() {
        let whole = content(request("name", &Trace::default(), |_| Ok(None)).unwrap()).slice(1..);
        for len in 0..whole.len() {
            assert!(read_request(&whole.slice(..len)).is_none(), "{len} bytes");
        }
    }
}
