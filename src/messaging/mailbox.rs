//! What the transport does for mailboxes. Actors and entities both use this, and nothing below it.
//!
//! A tell to a mailbox differs from others at both ends, so that a slow actor holds up nobody else:
//!
//! * The sender has a *window* for each mailbox, and holds further messages back. `send` has that end, as [`Mailboxes`](send::Mailboxes).
//! * The receiver *defers* the tell: its lane goes on, and the sender keeps it until the receiver *settles* it with a [`Fate`].
//!   `receive` has that end, as methods of an [`Arrival`](super::sink::Arrival).
//!
//! `losses` reports the messages that could not be sent. The state of windows and deferred tells is that of the [peer](crate::peer).

mod losses;
mod receive;
mod send;

pub(crate) use self::losses::{Undeliverable, unencodable};
pub(crate) use self::receive::{Backlog, bytes_in_mailbox};
pub(crate) use self::send::local_window;
pub(crate) use crate::peer::deadlock::GRACE;
pub(crate) use crate::peer::inbound::deferred::Deferral;
pub(crate) use crate::peer::outbound::outboxes::Trace;
pub(crate) use crate::wire::control::Fate;
