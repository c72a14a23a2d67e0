//! [`CallContext`]: what a caller attaches to its requests.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::error::ContextTooLarge;
use crate::util::sync::Mutex;
use crate::util::tasks::after;
use crate::wire::call::Priority;
use crate::wire::context as wire;
use crate::wire::context::Values;

/// Metadata that travels with a request: named values, such as a request id or a token, and a deadline.
///
/// A caller attaches a context with [`with_context`](crate::ClusterTransport::with_context), and a handler reads it with
/// [`Peer::context`](crate::Peer::context).
///
/// ```
/// use std::time::Duration;
/// use cluster_quic::{CallContext, ClusterTransport, Config, InProcessNetwork, Method};
///
/// const FRONT: Method<(), String> = Method::new("shop/front");
/// const BACK: Method<(), String> = Method::new("shop/back");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
/// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
/// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
/// BACK.serve(&a, |from, ()| async move { Ok(from.context().get("request").unwrap_or("none").into()) })?;
/// // The nested call gets the values, and what is left of the 60 s.
/// FRONT.serve_with(&b, b.downgrade(), |node, from, ()| async move {
///     Ok(BACK.call(node.with_context(from.context()), &from, &()).await?)
/// })?;
///
/// let context = CallContext::new().with("request", "17")?.within(Duration::from_secs(60));
/// assert_eq!(FRONT.call(a.with_context(&context), b.address(), &()).await?, "17");
/// # Ok(())
/// # }
/// ```
///
/// The messages of topics carry the values, but no deadline. `Debug` shows only the names, because the values may be secret.
#[derive(Clone, Default)]
#[doc(alias("metadata", "headers", "baggage", "deadline"))]
pub struct CallContext {
    values: Values,
    /// Those of the node that has sent the request. They are not passed on, and `values` come before them.
    of_sender: Values,
    deadline: Option<Instant>,
    /// That of the fan-out to which the request belongs.
    pub(crate) priority: Option<Priority>,
}

impl CallContext {
    /// The limit in bytes on all names and values together. Each pair counts as 8 bytes more than its name and value.
    pub const MAX_SIZE: usize = wire::MAX_CONTEXT;

    /// Creates a context without values and without a deadline.
    pub const fn new() -> Self {
        Self { values: Values::new(), of_sender: Values::new(), deadline: None, priority: None }
    }

    /// Sets a value, and replaces an earlier one of that name.
    ///
    /// # Errors
    /// [`ContextTooLarge`]: the context would exceed [`MAX_SIZE`](Self::MAX_SIZE).
    pub fn with(
        mut self,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<Self, ContextTooLarge> {
        let (name, value) = (name.into(), value.into());
        self.values = self.values.iter().chain([(&*name, &*value)]).collect();
        match self.values.size() {
            ..=Self::MAX_SIZE => Ok(self),
            size => Err(ContextTooLarge { size, max: Self::MAX_SIZE }),
        }
    }

    /// Removes a value, such as a token that the next node must not get.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        for values in [&mut self.values, &mut self.of_sender] {
            *values = values.iter().filter(|(other, _)| *other != name).collect();
        }
        self
    }

    /// Sets the deadline to `limit` from now, unless the context already has an earlier one. A context's deadline replaces a
    /// call's default of 10 s.
    #[must_use]
    pub fn within(self, limit: Duration) -> Self {
        self.until(after(limit))
    }

    /// The value for `name`, if there is one.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).or_else(|| self.of_sender.get(name))
    }

    /// All names and values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        BTreeMap::from_iter(self.of_sender.iter().chain(self.values.iter())).into_iter()
    }

    /// The time left until the deadline, if there is one. The context that a method's handler gets always has a deadline.
    pub fn remaining(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    pub(crate) fn received(values: Values, of_sender: Values, deadline: Option<Instant>) -> Self {
        Self { values, of_sender, deadline, priority: None }
    }

    /// Replaces the values that the request itself carries. Returns `false` if they are malformed.
    #[inline]
    pub(crate) fn set_own(&mut self, encoded: &[u8]) -> bool {
        let is_same = match encoded {
            [] => self.values.is_empty(),
            _ => self.values.encoded() == encoded,
        };
        is_same || Values::decode(encoded).map(|values| self.values = values).is_some()
    }

    pub(crate) fn has_same_values(&self, other: &Self) -> bool {
        self.values == other.values && self.of_sender == other.of_sender
    }

    /// Takes the latest values of the node that has sent the request.
    pub(crate) fn refresh(&mut self, sender: &NodeContext) {
        self.of_sender = sender.values();
    }

    /// What a request carries that is sent with this context.
    pub(crate) fn outgoing(self) -> Self {
        Self { of_sender: Values::new(), ..self }
    }

    /// The extensions of a stream's first message.
    pub(crate) fn encode(&self) -> bytes::BytesMut {
        wire::encode(self.values(), self.remaining())
    }

    pub(crate) fn until(self, deadline: Instant) -> Self {
        Self { deadline: Some(self.deadline.map_or(deadline, |own| own.min(deadline))), ..self }
    }

    #[cfg(feature = "tonic")]
    pub(crate) fn clear_deadline(&mut self) {
        self.deadline = None;
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(crate) fn has_values(&self) -> bool {
        !self.values.is_empty()
    }

    pub(crate) fn values(&self) -> &Values {
        &self.values
    }
}

/// The values that a node has [set](crate::ClusterTransport::set_context) for all of its requests.
#[derive(Default)]
pub(crate) struct NodeContext {
    values: Mutex<Values>,
    version: AtomicU64,
}

impl NodeContext {
    pub(crate) fn set(&self, values: Values) {
        *self.values.lock() = values;
        self.version.fetch_add(1, Ordering::AcqRel);
    }

    /// How often the values were set. [Values](Self::values) that are read afterwards are at least as new.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn values(&self) -> Values {
        self.values.lock().clone()
    }
}

impl fmt::Debug for NodeContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeContext(version {})", self.version())
    }
}

impl fmt::Debug for CallContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallContext")
            .field("names", &Vec::from_iter(self.iter().map(|(name, _)| name)))
            .field("remaining", &self.remaining())
            .finish()
    }
}
