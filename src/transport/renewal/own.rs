//! Renews the node's own certificate if it is from a cluster secret, and otherwise warns before it expires.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use super::reload::{Reload, Unchanged};
use crate::identity::Warnings;
use crate::identity::iso_utc;
use crate::node_state::NodeState;
use crate::telemetry::event::{CertificateOf, Event};

/// How often the date is checked. A timer until that date would not do, because the system's clock may be set.
const EVERY: Duration = Duration::from_secs(1);

/// Runs until the node closes.
pub(crate) async fn warn_of_own(node: Arc<NodeState>) {
    let _running = node.phase.subscribe();
    let watch = async {
        let mut warnings = Warnings::default();
        let mut tick = interval(EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let Some(identity) = node.identities.present() else { return };
            let now = node.config.wall_clock.now();
            // After an error it is tried again, and the warning below follows in the end.
            if let Some(Ok(reissued)) = identity.reissued(now)
                && node.identities.present().is_some_and(|present| present.is_same(&identity))
                && Reload::Whole(reissued).apply(&node, Unchanged::Renew).is_ok()
            {
                continue;
            }
            warnings.watch(Some(identity.certificate()));
            if let Some(at) = warnings.due(now, node.config.expiry_warning) {
                let (until, expired) = (iso_utc(at), at <= now);
                let certificate = identity.fingerprint();
                warn!(%certificate, %until, expired, "this node's certificate is expiring: renew it");
                node.emit(Event::CertificateExpiring { whose: CertificateOf::ThisNode, at });
            }
        }
    };
    tokio::select! {
        biased;
        _ = node.closing() => {}
        () = watch => {}
    }
}
