//! What a member serves. Each handler checks its bytes, and records that it ran.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::handles::RequestKind;
use cluster_quic::{
    ByteStream, CallContext, CallError, ClusterTransport, Duplex, Feed, GossipTopic, ItemReceiver,
    ItemSender, Method, Peer, Received, Topic, Upload, WeakTransport,
};
use futures_util::{StreamExt, stream};
use serde_bytes::ByteBuf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::journal::Entry;
use crate::kept::Role;
use crate::member::Context;
use crate::operation::Kind;
use crate::payload::Request;
use crate::slow_topic;
use crate::workload::{actors, calls, entities};

pub(crate) const TELL: &str = "/user/tell";
pub(crate) const REPLY: &str = "/user/reply";
pub(crate) const TOPIC: Topic<ByteBuf> = Topic::new("soak/topic");
pub(crate) const BROADCAST: Topic<ByteBuf> = Topic::new("soak/broadcast");
pub(crate) const GOSSIP: GossipTopic<ByteBuf> = GossipTopic::new("soak/gossip");
pub(crate) const CALL: &str = "soak/call";
pub(crate) const CALL_BYTES: &str = "soak/call-bytes";
pub(crate) const DISCARD: &str = "soak/discard";
pub(crate) const METHOD: Method<ByteBuf, ByteBuf> = Method::new("soak/method");
pub(crate) const HEDGED: Method<ByteBuf, ByteBuf> =
    Method::new("soak/hedged").idempotent().hedged();
pub(crate) const FEED: Feed<ByteBuf, ByteBuf> = Feed::new("soak/feed");
pub(crate) const ECHO: &str = "soak/echo";
pub(crate) const UPLOAD: &str = "soak/upload";
pub(crate) const TYPED_UPLOAD: Upload<(), ByteBuf, usize> = Upload::new("soak/typed-upload");
pub(crate) const DUPLEX: Duplex<(), ByteBuf, ByteBuf> = Duplex::new("soak/duplex");

pub(crate) const REFUSE: &str = "refuse";
pub(crate) const TIME_OUT: &str = "time out";
/// When the incoming interceptor times out.
pub(crate) const HOOK_LIMIT: Duration = Duration::from_millis(10);

pub(crate) fn serve(node: &ClusterTransport, context: &Arc<Context>) {
    let own = || Arc::clone(context);
    let cx = own();
    let raw = move |tell| raw_tell(Arc::clone(&cx), tell);
    // A `Cluster` takes the default handler for its actors.
    if context.life.lease.is_some() {
        node.on_tell_at(TELL, raw.clone()).unwrap();
        node.on_tell_at(REPLY, raw).unwrap();
    } else {
        node.on_tell(raw).unwrap();
    }
    for (topic, path) in [(TOPIC, "topic"), (BROADCAST, "broadcast")] {
        let cx = own();
        let handler = move |_, bytes: ByteBuf| {
            let request = handle(&cx, &bytes, Some(path));
            async move {
                if !request.delay.is_zero() {
                    sleep(request.delay).await;
                }
                if request.fails { Err("as requested") } else { Ok(()) }
            }
        };
        topic.serve(node, handler).unwrap();
    }
    let cx = own();
    node.on_dead_letter(move |letter| {
        if letter.tell.target_path == slow_topic::SLOW.name() || actors::is_of_ask(&letter) {
            return;
        }
        if letter.tell.target_path.starts_with(entities::PATH_PREFIX) {
            return cx.journal.write(Entry::EntityLetter { to: cx.member_at(letter.to) });
        }
        let typed =
            [TOPIC, BROADCAST].iter().find_map(|topic| topic.decode_dead_letter(&letter)?.ok());
        let request = Request::decode(typed.as_ref().map_or(letter.tell.payload, |bytes| bytes));
        let refused = letter.cause == Some(&CallError::Refused(REFUSE.into()));
        cx.journal.write(request.map_or(Entry::Wrong("a damaged dead letter".into()), |request| {
            let (to, reason) = (cx.member_at(letter.to), letter.reason.kind().into());
            Entry::DeadLetter { id: request.id, to, sent: letter.sent, refused, reason }
        }));
    })
    .unwrap();
    let cx = own();
    let gossip = move |from: &Peer, bytes: ByteBuf| {
        decode(&cx, &bytes);
        cx.gossip[cx.member_at(from.address())].notify_one();
    };
    GOSSIP.serve(node, gossip).unwrap();

    let cx = own();
    node.on_call(CALL, move |from, bytes: ByteBuf| call(Arc::clone(&cx), from, bytes)).unwrap();
    let cx = own();
    node.on_call_bytes(CALL_BYTES, move |from, bytes| fallible_call(Arc::clone(&cx), from, bytes))
        .unwrap();
    // Its calls share one request, so it is not in the ledger.
    let cx = own();
    node.on_call_bytes(DISCARD, move |_, bytes| {
        decode(&cx, &bytes);
        async { Ok::<_, String>(Vec::new()) }
    })
    .unwrap();
    let cx = own();
    METHOD.serve(node, move |from, bytes| fallible_call(Arc::clone(&cx), from, bytes)).unwrap();
    // It may run twice, so it is not in the ledger.
    let hedged = async |cx: Arc<Context>, _, bytes: ByteBuf| {
        let request = decode(&cx, &bytes);
        sleep(request.delay).await;
        Ok(request.answer().into())
    };
    HEDGED.serve_with(node, own(), hedged).unwrap();

    let cx = own();
    let feed = move |_, bytes: ByteBuf| {
        let request = handle(&cx, &bytes, None);
        let item = move |n| async move {
            sleep(request.delay).await;
            ByteBuf::from(request.item(n))
        };
        async move { Ok(stream::iter(0..request.response).then(item)) }
    };
    FEED.serve(node, feed).unwrap();
    let cx = own();
    node.on_stream(ECHO, move |stream| echo(Arc::clone(&cx), stream)).unwrap();
    let cx = own();
    node.on_stream(UPLOAD, move |stream| upload(Arc::clone(&cx), stream)).unwrap();
    let typed_upload = TYPED_UPLOAD.serve_with(node, own(), |cx, _, (), mut chunks| async move {
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.recv().await {
            bytes.extend_from_slice(&chunk?);
        }
        handle(&cx, &bytes, None);
        cx.keep(Role::UploadHandler, chunks);
        Ok(bytes.len())
    });
    let duplex =
        DUPLEX.serve_with(node, own(), |cx, _, (), items, echoes| duplex(cx, items, echoes));
    typed_upload.and(duplex).unwrap();
    crate::grpc::serve(node, own());
    crate::surge::serve(node);
    slow_topic::serve(node, own());
    set_token(node, context.id());
    if intercepts(context.life.member) {
        intercept(node, context);
    }
    node.start_serving();
}

/// Every second member has interceptors.
pub(crate) fn intercepts(member: usize) -> bool {
    member.is_multiple_of(2)
}

pub(crate) fn set_token(node: &ClusterTransport, token: u64) {
    node.set_context(&CallContext::new().with("token", token.to_string()).unwrap()).unwrap();
}

/// Asks the incoming interceptor to [`REFUSE`] a request, or to [`TIME_OUT`].
pub(crate) fn asking(node: &WeakTransport, action: &str) -> WeakTransport {
    node.with_context(&CallContext::new().with("action", action).unwrap())
}

/// Sets or replaces the interceptors. Every request must carry its node's token, and a typed stream its caller's context too.
pub(crate) fn intercept(node: &ClusterTransport, cx: &Context) {
    let journal = Arc::clone(&cx.journal);
    node.replace_incoming_interceptor(move |request| {
        let value = |name| request.context().get(name);
        if value("token").is_none()
            || request.kind() == RequestKind::TypedStream && value("operation").is_none()
        {
            journal.write(Entry::Wrong(format!("{request:?} has lost its context")));
        }
        let (refuses, times_out) =
            (value("action") == Some(REFUSE), value("action") == Some(TIME_OUT));
        async move {
            match (refuses, times_out) {
                (true, _) => Err(REFUSE),
                (_, true) => {
                    timeout(HOOK_LIMIT, request.proceed()).await.map(drop).map_err(|_| TIME_OUT)
                }
                _ => request.proceed().await.or(Ok(())),
            }
        }
    });
    node.replace_outgoing_interceptor(|mut request| async move {
        request.set("hop", "soak").unwrap();
        request.proceed().await
    });
}

fn decode(cx: &Context, bytes: &[u8]) -> Request {
    Request::decode(bytes).unwrap_or_else(|| {
        cx.journal.write(Entry::Wrong(format!("a damaged message of {} bytes", bytes.len())));
        Request::default()
    })
}

/// Messages with the same `path` have an order.
pub(crate) fn handle(cx: &Context, bytes: &[u8], path: Option<&str>) -> Request {
    let request = decode(cx, bytes);
    let path = path.map(String::from);
    cx.journal.write(Entry::Handled { id: request.id, path, fails: request.fails });
    request
}

async fn raw_tell(cx: Arc<Context>, tell: Received) {
    handle(&cx, tell.payload(), Some(tell.target_path()));
    if tell.sender_path() == Some(REPLY) {
        let operation = cx.operation(Kind::Reply, cx.member_at(tell.peer().address()));
        let reply = Request { id: operation.id, ..Request::default() }.encode();
        cx.attempt(operation, async { Ok(tell.reply("", reply)?) }).await;
    }
}

pub(crate) async fn call(cx: Arc<Context>, from: Peer, bytes: impl AsRef<[u8]>) -> ByteBuf {
    let request = handle(&cx, bytes.as_ref(), None);
    if let Some(to) = request.forward {
        // The inner call is judged as an operation of its own.
        calls::nested(&cx, cx.member_at(from.address()), to, request).await;
    } else if !request.delay.is_zero() {
        sleep(request.delay).await;
    }
    request.answer().into()
}

async fn fallible_call(
    cx: Arc<Context>,
    from: Peer,
    bytes: impl AsRef<[u8]>,
) -> Result<ByteBuf, String> {
    Ok(call(cx, from, bytes).await)
}

/// Echoes the items until they end, or until an empty one.
async fn duplex(
    cx: Arc<Context>,
    mut items: ItemReceiver<ByteBuf>,
    mut echoes: ItemSender<ByteBuf>,
) -> Result<(), String> {
    loop {
        match items.recv().await {
            Some(Ok(item)) if item.is_empty() => return Ok(()),
            Some(Ok(item)) => echoes.send(&item).await?,
            Some(Err(error)) => {
                // Returning an error ends the echoes, although their sender lives on.
                cx.keep(Role::DuplexHandler, (items, echoes));
                return Err(error.into());
            }
            None => return Ok(()),
        }
    }
}

async fn echo(cx: Arc<Context>, stream: ByteStream) -> io::Result<()> {
    let shutting_down = stream.shutting_down();
    let (mut reader, mut writer) = stream.into_split();
    let echo = async {
        tokio::io::copy(&mut reader, &mut writer).await?;
        writer.shutdown().await
    };
    tokio::select! {
        biased;
        () = shutting_down => return Ok(()),
        result = echo => result?,
    }
    cx.keep(Role::ByteStreamHandler, (reader, writer));
    Ok(())
}

/// A stream that was cut short must end with an error, or it counts as a damaged message.
async fn upload(cx: Arc<Context>, mut stream: ByteStream) -> io::Result<()> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await?;
    handle(&cx, &bytes, None);
    stream.shutdown().await
}
