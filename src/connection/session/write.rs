//! The writers of a session: for tells, for gossip, and for the acknowledgements on the control lane.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::{Notify, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{ControlStart, SIGN_OF_LIFE, Shared};
use crate::connection::hello;
use crate::error::AssociationError;
use crate::lane::Lane;
use crate::link::{LaneWriter, Link};
use crate::peer::inbound::{Handled, Inbound};
use crate::peer::outbound::{Attached, Next};
use crate::stats::Lost;
use crate::wire::control::{Control, GoodbyeReason, MAX_RUNS, stream_header};
use crate::wire::frame::FrameError;
use crate::wire::typed::unpack_frames;

/// How long a writer waits for more tells if its lane holds many small segments, so that the next one is larger.
const COALESCE: Duration = Duration::from_millis(1);

pub(super) async fn write_tells<L: Link>(
    shared: &Shared<L>,
    n: u8,
    attached: Attached,
) -> Result<(), AssociationError> {
    let lane = &shared.peer.lanes[usize::from(n)];
    let take = || lane.take(attached.epoch);
    tokio::select! {
        biased;
        // The new connection sends again what is not acknowledged. A write that waits here would keep a copy of it.
        _ = shared.replaced.wait() => Ok(()),
        written = write(shared, Lane::Tell(n), attached.first, &lane.ready, take) => written,
    }
}

pub(super) async fn write_gossip<L: Link>(
    shared: &Shared<L>,
    epoch: u64,
) -> Result<(), AssociationError> {
    let gossip = &shared.peer.gossip;
    write(shared, Lane::Gossip, 0, &gossip.ready, || gossip.take(epoch, shared.topics)).await
}

/// Opens a lane whose first message has the number `first`, and writes all that `take` returns. `ready` says when there
/// is more.
async fn write<L: Link>(
    shared: &Shared<L>,
    lane: Lane,
    first: u64,
    ready: &Notify,
    take: impl Fn() -> Next,
) -> Result<(), AssociationError> {
    shared.control_open.wait().await;
    let mut writer = shared.link.open_lane(lane).await?;
    writer.write(stream_header(lane, first)).await?;
    loop {
        match take() {
            Next::Chunk { bytes, crowded } => {
                writer.write(if shared.packed { bytes } else { unpack_frames(bytes) }).await?;
                if crowded {
                    // quinn is slow with many small segments, and holds a lock meanwhile that gossip needs too.
                    sleep(COALESCE).await;
                }
            }
            Next::Nothing => ready.notified().await,
            Next::Detached => {
                // Another writer has taken over. The wake-up may have been meant for it, so pass it on.
                ready.notify_one();
                return Ok(());
            }
            Next::Closed => return writer.finish().await,
        }
    }
}

/// Writes acknowledgements until it is told to say goodbye. Repeats the last ones as a sign of life.
pub(super) async fn write_control<L: Link>(
    shared: &Shared<L>,
    opening: ControlStart<L::Writer>,
    mut goodbye: oneshot::Receiver<GoodbyeReason>,
) -> Result<(), AssociationError> {
    let mut writer = match opening {
        ControlStart::Open(writer) => writer,
        ControlStart::Answer(accepted) => hello::open_control(&shared.link, &accepted).await?,
    };
    let _ = shared.control_open.set(());
    let inbound = &shared.peer.inbound;
    let mut said = Said { services: shared.services, ..Said::default() };
    let mut tick = interval(SIGN_OF_LIFE);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Whether anything was written since the last tick.
    let mut wrote = true;
    // Tells that came over an earlier connection may not have been acknowledged yet.
    inbound.ack_soon();
    // These may be about waits that have ended long ago.
    shared.peer.probes.take();
    let reason = loop {
        let sign = tokio::select! {
            biased;
            // The new connection's writer acknowledges from now on, and needs every wake-up.
            _ = shared.replaced.wait() => break (&mut goodbye).await,
            reason = &mut goodbye => break reason,
            () = inbound.delivered.notified() => false,
            _ = tick.tick() => {
                if std::mem::take(&mut wrote) {
                    continue;
                }
                true
            }
        };
        if !inbound.ack_is_urgent() {
            tokio::select! {
                biased;
                () = inbound.ack_now.notified() => {}
                () = sleep(shared.peer.node.config.ack_delay) => {}
            }
        }
        let mut news = acknowledge(inbound, &mut said, sign)?;
        // A probe is no sign of life.
        wrote |= !news.is_empty();
        for probe in shared.peer.probes.take().into_iter().filter(|_| shared.probes) {
            Control::Probe(probe).encode(&mut news).map_err(refused)?;
        }
        if !news.is_empty() {
            writer.write(news.freeze()).await?;
        }
    };
    // An error: the session has ended without a goodbye.
    let Ok(reason) = reason else { return Ok(()) };
    let mut last = acknowledge(inbound, &mut said, false)?;
    Control::Goodbye { reason }.encode(&mut last).map_err(refused)?;
    writer.write(last.freeze()).await?;
    writer.finish().await
}

fn refused(error: FrameError) -> AssociationError {
    AssociationError::Protocol(error.to_string())
}

/// What one connection has told the peer of each lane.
#[derive(Default)]
struct Said {
    handled: BTreeMap<Lane, Handled>,
    /// The end of the last run of unhandled tells.
    unhandled: BTreeMap<Lane, u64>,
    /// Whether the peer reads those.
    services: bool,
}

/// Encodes what was handled since the last time. As a sign of life, repeats the last acknowledgements.
fn acknowledge(
    inbound: &Inbound,
    said: &mut Said,
    sign: bool,
) -> Result<BytesMut, AssociationError> {
    let mut buf = BytesMut::new();
    let handled = inbound.handled();
    for now in &handled {
        let &Handled { lane, next, failed: Lost { frames: tells, bytes } } = now;
        let last = said.handled.insert(lane, *now);
        if last == Some(*now) && !sign {
            continue;
        }
        if tells > last.map_or(0, |last| last.failed.frames) {
            let end = said.unhandled.entry(lane).or_default();
            for runs in inbound.unhandled(lane, *end).chunks(MAX_RUNS).filter(|_| said.services) {
                *end = runs.last().map_or(*end, |run| run.1);
                Control::Unhandled { lane, runs: runs.into() }.encode(&mut buf).map_err(refused)?;
            }
            // Before the acknowledgement, so that the sender does not take the failed tells for handled.
            Control::Failed { lane, tells, bytes }.encode(&mut buf).map_err(refused)?;
        }
        Control::Ack { lane, next }.encode(&mut buf).map_err(refused)?;
    }
    if sign && handled.is_empty() {
        // No tell has arrived completely, so there is nothing to repeat. This acknowledges nothing and is only
        // a sign of life.
        Control::Ack { lane: Lane::Tell(0), next: 0 }.encode(&mut buf).map_err(refused)?;
    }
    Ok(buf)
}
