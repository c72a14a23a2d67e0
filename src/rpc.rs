//! Serves the bidirectional streams that the peer opens: calls and byte streams.

pub(crate) mod call;
pub(crate) mod feed;
pub(crate) mod frame;
pub(crate) mod messages;
pub(crate) mod stream;
pub(crate) mod typed_stream;

use self::messages::read_exact;
use crate::connection::session::Shared;
use crate::link::Link;
use crate::wire::bidi::{Kind, announced};
use crate::wire::frame::PREFIX;

/// Reads what a stream is for, and serves it. Errors concern this stream alone: dropping it tells the peer.
pub(crate) async fn serve<L: Link>(
    shared: &Shared<L>,
    out: L::SendHalf,
    mut arriving: L::ReceiveHalf,
) {
    let mut head = [0; PREFIX + 1];
    if read_exact(&mut arriving, &mut head).await.is_err() {
        return;
    }
    let [prefix @ .., kind] = head;
    match (Kind::from_byte(kind), announced(prefix)) {
        (Some(Kind::Call(tier)), Some(len)) => {
            call::server::serve(shared, out, arriving, len - 1, tier).await
        }
        (Some(Kind::Bytes(tier)), Some(len)) => {
            Box::pin(stream::server::serve(shared, out, arriving, len - 1, tier)).await
        }
        // A later version may open other kinds of streams. Dropping the stream refuses it.
        _ => {}
    }
}
