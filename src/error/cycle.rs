//! [`Cycle`]: tell handlers that wait for each other.

use std::fmt;

use crate::wire::address::Address;

/// A deadlock between tell handlers. On each of these nodes a handler waits for a handler on the next node, and the last one
/// waits for the first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cycle {
    nodes: Vec<Address>,
    truncated: bool,
}

impl Cycle {
    pub(crate) fn new(nodes: Vec<Address>, len: usize) -> Self {
        Self { truncated: len > nodes.len(), nodes }
    }

    /// The first 12 nodes of the cycle, beginning with this node. A node appears once for each of its handlers that is part of
    /// the cycle.
    pub fn nodes(&self) -> &[Address] {
        &self.nodes
    }
}

impl fmt::Display for Cycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deadlock: tell handlers wait for each other in a cycle: ")?;
        self.nodes.iter().try_for_each(|node| write!(f, "{node} -> "))?;
        if self.truncated {
            f.write_str("... -> ")?;
        }
        self.nodes.first().map_or(Ok(()), |first| first.fmt(f))
    }
}
