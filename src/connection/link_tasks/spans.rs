//! The tracing spans of an association and its lanes. There is no span for a single tell.
//!
//! They nest: `peer{peer}` (the driver's) → `association{incarnation, dialled, remote}` → `lane{lane, direction}` or
//! `call{name}`.
//! They are at ERROR level, so that no log filter removes them and every line names the peer. If an association
//! fails, its span gets `error.type` and `otel.status_code`, which are OpenTelemetry's names.

use tracing::Span;
use tracing::field::{Empty, display};

use crate::connection::association::LinkId;
use crate::error::AssociationError;
use crate::util::logging::unfiltered_span;
use crate::wire::address::Incarnation;
use crate::wire::lane::Lane;

/// The association's span, as a child of the current one.
pub(super) fn association(incarnation: Incarnation, id: LinkId, remote: &str) -> Span {
    unfiltered_span!(
        "association",
        %incarnation,
        dialled = matches!(id, LinkId::Dialled(_)),
        remote,
        "error.type" = Empty,
        otel.status_code = Empty
    )
}

/// The span of a lane to the peer.
pub(super) fn send(association: &Span, lane: Lane) -> Span {
    self::lane(association, Some(lane), "send")
}

/// The span of a lane from the peer. `lane` is `None` until its header has come; then [`name_lane`] adds it.
pub(super) fn receive(association: &Span, lane: Option<Lane>) -> Span {
    self::lane(association, lane, "receive")
}

fn lane(association: &Span, lane: Option<Lane>, direction: &str) -> Span {
    unfiltered_span!(
        parent: association,
        "lane",
        lane = lane.map(display),
        direction
    )
}

/// Adds the lane to a span that [`receive`] has made.
pub(super) fn name_lane(span: &Span, lane: Lane) {
    span.record("lane", display(lane));
}

/// Records why the association failed. An orderly end is no failure.
pub(super) fn note_end(span: &Span, reason: &AssociationError) {
    if !reason.is_orderly() {
        span.record("error.type", reason.kind()).record("otel.status_code", "ERROR");
    }
}
