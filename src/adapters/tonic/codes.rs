//! Counts failed RPCs by their status code, for the metrics.

use std::sync::{Arc, Weak};

use tonic::Code;

use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::stats::Side;

/// As gRPC's specification spells them, by number.
const NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Counts the code of one RPC on one side.
pub(super) struct CodeCounter {
    pub(super) pipeline: Weak<Pipeline>,
    pub(super) side: Side,
    pub(super) path: Arc<str>,
}

impl CodeCounter {
    pub(super) fn count(self, code: Code) {
        if code != Code::Ok
            && let Some(pipeline) = self.pipeline.upgrade()
        {
            pipeline.stats.count_code(self.side, &self.path, NAMES[code as usize]);
        }
    }
}
