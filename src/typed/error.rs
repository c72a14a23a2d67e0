//! [`MethodError`]: the error of all declarations.

use std::any::Any;
use std::fmt;

use crate::error::{AssociationError, CallError, Limit};
use crate::identity::Side;
use crate::node_state::NodeState;
use crate::typed::status::{Code, Status, code_of};
use crate::wire::address::Address;

/// The error of a [`Method`](crate::Method) call or of a typed stream: either the application's own error `E`, or a failure of
/// the call itself.
///
/// ```
/// use cluster_quic::{Method, MethodError};
///
/// const GET: Method<u64, String> = Method::new("kv/get");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
/// # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
/// # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
/// let error = GET.call(&a, b.address(), &7).await.unwrap_err();
/// assert!(error.is_unhandled());
///
/// GET.serve(&b, |_from, key| async move { Err(format!("no key {key}")) })?;
/// let error = GET.call(&a, b.address(), &7).await.unwrap_err();
/// assert_eq!(error, MethodError::Application("no key 7".into()));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MethodError<E = String> {
    /// The application's own error. The handler returned it, or the other side of a stream ended its items with it.
    #[error("{0}")]
    Application(E),
    /// The call itself failed, for example because its deadline passed or the connection was lost.
    #[error("`{method}`: {}", cause(.error, *.limit, *.shutting_down))]
    #[non_exhaustive]
    Call {
        /// The name of the declaration.
        method: &'static str,
        /// The cause.
        error: CallError,
        /// Which limit was reached, if the cause is [`CallError::TooMany`].
        limit: Option<Limit>,
        /// The node that was called, or the other end of the stream. `None` if the call went to a [group](crate::group) that
        /// did not choose a member.
        peer: Option<Box<Address>>,
        /// Which node is shutting down, if that is the cause. If both are, it is this node.
        shutting_down: Option<Side>,
    },
}

/// The text of `error`, as precise as the other fields can make it.
fn cause(error: &CallError, limit: Option<Limit>, shutting_down: Option<Side>) -> String {
    match (error, limit, shutting_down) {
        (_, Some(limit), _) => limit.to_string(),
        (CallError::ShuttingDown, _, Some(Side::Us)) => "this node is shutting down".into(),
        (CallError::ShuttingDown, _, Some(Side::Peer)) => "the peer is shutting down".into(),
        _ => error.to_string(),
    }
}

/// Lets a handler with the default error type, `String`, use `?` on a nested call.
impl<E: fmt::Display> From<MethodError<E>> for String {
    fn from(error: MethodError<E>) -> Self {
        error.to_string()
    }
}

/// An application's error of another type gets the code `Unknown`.
impl<E: fmt::Display + 'static> From<MethodError<E>> for Status {
    fn from(failure: MethodError<E>) -> Self {
        match failure {
            MethodError::Application(error) => castaway::cast!(error, Status)
                .unwrap_or_else(|error| Self::new(Code::Unknown, error.to_string())),
            MethodError::Call { ref error, ref peer, .. } => {
                let named = peer.as_ref().map(|peer| format!(" (peer {peer})"));
                let message = format!("{failure}{}", named.unwrap_or_default());
                Self { peer: peer.clone(), ..Self::new(code_of(error), message) }
            }
        }
    }
}

impl<E> MethodError<E> {
    /// `node` is `None` if it has ended.
    pub(crate) fn new(
        method: &'static str,
        error: CallError,
        limit: Option<Limit>,
        node: Option<&NodeState>,
        peer: Option<&Address>,
    ) -> Self {
        let shutting_down = match &error {
            CallError::ShuttingDown if node.is_some_and(NodeState::is_running) => Some(Side::Peer),
            CallError::ShuttingDown => Some(Side::Us),
            CallError::ConnectionLost(reason)
            | CallError::NotConnected(Some(reason))
            | CallError::Unreachable { reason, .. } => match reason {
                AssociationError::ShuttingDown => Some(Side::Us),
                AssociationError::Goodbye => Some(Side::Peer),
                _ => None,
            },
            _ => None,
        };
        Self::Call { method, error, limit, peer: peer.cloned().map(Box::new), shutting_down }
    }

    /// Whether the handler certainly never ran, so that a retry is safe.
    #[doc(alias = "retry")]
    pub fn is_unhandled(&self) -> bool {
        matches!(self, Self::Call { error, .. } if error.is_unhandled())
    }

    /// Whether the same request may succeed at another node. That is the case if the peer is unreachable, shutting down or
    /// overloaded, does not serve the declaration, or returned a [`Status`] with the code `Unavailable`.
    ///
    /// Such a retry is safe only if the error [`is_unhandled`](Self::is_unhandled), or the method is idempotent.
    /// [`Group::any`](crate::group::Group::any) checks both conditions, and retries for you.
    #[doc(alias("retryable", "transient"))]
    pub fn may_succeed_elsewhere(&self) -> bool
    where
        E: 'static,
    {
        use CallError as C;
        match self {
            Self::Application(error) => <dyn Any>::downcast_ref::<Status>(error)
                .is_some_and(|status| status.code == Code::Unavailable),
            Self::Call { shutting_down: Some(side), .. } => *side == Side::Peer,
            Self::Call { error, .. } => matches!(
                error,
                C::NotConnected(_)
                    | C::Unreachable { .. }
                    | C::ConnectionLost(_)
                    | C::Peer(_)
                    | C::TooMany
                    | C::NoHandler
            ),
        }
    }
}
