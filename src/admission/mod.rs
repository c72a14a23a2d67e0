//! Decides whether a call or a byte stream may start or go on: by permits, by bytes, and by the link.
//!
//! # What a call waits for
//!
//! The rows are in the order in which a call meets them. A call that is shed fails with `TooMany` and the [`Limit`] in its row. The
//! log line is at the level DEBUG, on the node that waits, and its field `state` has the numbers. A *large* message has over 64 KiB.
//!
//! | | the caller waits for | when | file | `Limit` | log line |
//! |-|-|-|-|-|-|
//! | 1 | the member's backlog | the call is part of a quorum, and the member is 32 MiB behind | `backlog`, which `typed/group/quorum.rs` asks | `QuorumBacklog` | holding back a quorum's call |
//! | 2 | a permit | `max_calls` are in flight (by default 256 until the handshake), or the method is braked because its calls miss their deadlines | `outgoing` | `MaxCalls` | holding back an outgoing call |
//! | 3 | capacity to send | the request is large, 16 MiB of those are in flight, and 1 MiB of its method | `outgoing`, `calls` | `LargeRequests`, or `TotalMemory` if the callee lacks memory | a large request or response waits for capacity |
//! | 4 | a permit of the callee's `max_calls` | that is lower than the caller's, and the call got its permit before the handshake | `lower_limits` | `MaxCalls` | waits for the peer's lower limit |
//! | 5 | the callee to ask for the rest of the request, which it does after rows 6 to 10 | the request is large, and another large one was shed by the callee or missed its deadline in the last 10 s | `limits`, `rules` | `PeerLargeRequests` | |
//!
//! | | the callee waits for | when | file | `Limit` | log line |
//! |-|-|-|-|-|-|
//! | 6 | nothing: it refuses the call | it has no memory for another call | `memory` | `TotalMemory` | refusing a call for lack of memory |
//! | 7 | a permit | calls that the caller has given up still hold `max_calls` | `calls` | | an incoming call waits for the caller's earlier calls |
//! | 8 | a permit to read | the request is large, its method has a `max_concurrency`, and that has a backlog or memory is short | `request` | `MaxConcurrency` | holding back an incoming call |
//! | 9 | memory for the request | the request has over 16 KiB, and the peer's requests have used up their share | `request` for a large one, else `memory` | `TotalMemory`, if it is large | waiting for memory |
//! | 10 | a turn to read | the request is large, the link is saturated, and such requests of this peer and method are late | `request` | `PeerLargeRequests` | holding back an incoming call |
//! | 11 | a turn to respond | the same holds for the method's responses to this peer | `response` | `PeerLargeRequests` | holding back an incoming call |
//! | 12 | memory for the response | over a third of `total_memory` is in use, the method has unsent responses, and those to this peer have used up their share | `response` | `TotalMemory` | holding back an incoming call |
//! | 13 | a permit of the method | `max_concurrency` handlers run, for all peers together | `response` | `MaxConcurrency` | holding back an incoming call |
//! | 14 | a worker thread | the node has `Runtime::Isolated`, and the application's threads are busy | `incoming` | `PeerRuntime` | an incoming call waits for a worker thread |
//! | | *The handler starts. From here on the call is not shed.* | | | | |
//! | 15 | memory, while the handler runs | about 80 % of `total_memory` is in use, and the method has unsent responses to this peer | `backstop` | | pausing a handler for lack of memory |
//! | 16 | capacity to send | as in row 3, for a large response | `calls` | | a large request or response waits for capacity |
//!
//! While memory is short, a call can go back from row 13 to row 11, and meet row 12 again after row 14. If the callee refuses a call with
//! `TotalMemory` while more calls are in flight than a brake allows, the caller applies the brake and goes back to row 2 (`outgoing`; an outgoing
//! call waits again). With a `max_calls` that the user has set, that never happens.
//!
//! Last, the caller waits for memory for the response, if the peer's responses have used up their share (`memory`; waiting for memory).
//!
//! Rows 2, 8 and 13 are queues of the same kind, in `permits`. `permits/queue` decides which call is next and which is shed, and
//! `permits/brake` when a method is braked. `transfers` hands out the turns of rows 10 and 11. Raft's calls have permits and capacity of
//! their own, and skip rows 5, 6, 10 and 15.
//!
//! # What a stream waits for
//!
//! Subscriptions, uploads, duplex streams and streaming RPCs are byte streams too.
//!
//! | | node | it waits for | when | file | `Limit` | log line |
//! |-|-|-|-|-|-|-|
//! | 1 | opener | a permit | `max_streams` are open | `streams` | `MaxStreams` | an outgoing stream waits for a permit |
//! | 2 | opener | memory | the streams with this peer have too many unread items | `memory` | `TotalMemory` | waiting for memory |
//! | 3 | opener | a permit of the peer | the peer has a much lower `max_streams` | `lower_limits` | `MaxStreams` | waits for the peer's lower limit |
//! | 4 | server | nothing: it refuses the stream | the peer's streams have used up their share of memory | `memory` | `TotalMemory` | refusing a stream for lack of memory |
//! | 5 | server | a permit for the handler, until none was granted for 10 s | twice `max_streams` handlers run, or fewer while memory is short | `streams` | `PeerStreams` | holding back an incoming stream |
//! | 6 | server | nothing: it refuses an upload or a duplex stream | the memory has filled up since row 4 | `memory` | `TotalMemory` | refusing to start a stream's handler |
//! | 7 | server | memory for a feed's next item | about 80 % of `total_memory` is in use, and nobody reads the feed | `backstop` | | pausing a feed until it is read |
//!
//! A raw `open_stream` returns after row 3. An upload or a duplex stream that is refused for lack of memory waits and tries again until its
//! deadline (`typed/opening.rs`), so it does not wait for the lowered limit of row 5.
//!
//! # Other causes of delay
//!
//! These are no decisions of admission:
//!
//! * There is no connection yet, which ends in `NotConnected`, or the callee does not serve yet (`messaging/rpc/call/`).
//! * An interceptor on either node has not proceeded, or 16 384 of them still run after their requests (`peer/pipeline/intercept.rs`).
//! * QUIC has no stream free, which ends in `TooMany` at the deadline.
//! * The receiver reads slowly, or the link is full (`backend/quic/flow.rs`, `backend/congestion.rs`).
//! * Many calls have arrived at once, and other tasks run in between (`util/yielding.rs`).
//!
//! # Files
//!
//! `limits` ties together the state of one peer, and `held` is what an admitted message keeps until it is sent. The decisions
//! in `rules`, `permits/queue`, `permits/brake`, `permits/estimates` and `transfers/judge` use no clock and no runtime.
//!
//! [`Limit`]: crate::errors::Limit

pub(crate) mod backlog;
pub(crate) mod backstop;
pub(crate) mod calls;
pub(crate) mod held;
pub(crate) mod incoming;
pub(crate) mod limits;
pub(crate) mod lower_limits;
mod memory;
pub(crate) mod outgoing;
pub(crate) mod permits;
pub(crate) mod request;
pub(crate) mod response;
mod rules;
pub(crate) mod streams;
pub(crate) mod transfers;

use std::time::Duration;

/// How long a call may take if the caller sets no deadline, and how long a byte stream waits to be opened.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
