//! [`Status`]: a ready-made error for handlers, which can travel through several nodes.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::CallError;
use crate::node_state::NodeState;
use crate::payload::cbor;
use crate::util::text::escape;
use crate::wire::address::Address;

/// An error with a code like gRPC's, a message, and the node where it arose. Use it as the error type of a declaration.
///
/// `?` converts the errors of nested calls, of stream items and of [groups](crate::group) into it. A `Status` from a nested call
/// passes through unchanged, so the first caller learns where it arose.
///
/// ```
/// use cluster_quic::status::{Code, Status};
/// use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Method};
///
/// const FRONT: Method<u64, String, Status> = Method::new("shop/front");
/// const BACK: Method<u64, String, Status> = Method::new("shop/back");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
/// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
/// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
/// BACK.serve(&a, |_from, id| async move { Err(Status::new(Code::NotFound, format!("no item {id}"))) })?;
/// FRONT.serve_with(&b, b.downgrade(), |node, from, id| async move { Ok(BACK.call(node, &from, &id).await?) })?;
///
/// let status = Status::from(FRONT.call(&a, b.address(), &7).await.unwrap_err());
/// assert_eq!((status.code, status.node.as_deref()), (Code::NotFound, Some(a.address())));
/// # Ok(())
/// # }
/// ```
///
/// A failure of the call itself gets the matching code, such as `Unavailable` or `DeadlineExceeded`.
///
/// Do not change a released declaration's error type from `String` to `Status`, because old and new nodes cannot decode each other's
/// errors. Declare a new name instead.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// What kind of error it is.
    pub code: Code,
    /// For people. `Display` escapes its control characters, because it may come from a peer.
    pub message: String,
    /// The first node that has sent it as an error, also inside an error type of your own. `None` until then.
    pub node: Option<Box<Address>>,
    /// If the error is that of a call which [`node`](Self::node) made, the peer that it called. So if `a` calls `b`, and `b` calls
    /// a dead `c`, then `a` gets the node `b` and the peer `c`.
    ///
    /// It travels in declarations and in text formats such as JSON.
    pub peer: Option<Box<Address>>,
}

/// The fields on the wire.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Status")]
struct Fields<M> {
    code: Code,
    message: M,
    #[serde(default)]
    node: Option<Box<Address>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer: Option<Box<Address>>,
}

/// The same for formats that may have no field names, such as bincode, in which another field would make stored values unreadable.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Status")]
struct FixedFields<M> {
    code: Code,
    message: M,
    #[serde(default)]
    node: Option<Box<Address>>,
}

impl Serialize for Status {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self { code, ref message, .. } = *self;
        let node = self.node.clone().or_else(|| NodeState::origin().map(Box::new));
        if to.is_human_readable() || cbor::is_own_error::<S::Error>() {
            Fields { code, message, node, peer: self.peer.clone() }.serialize(to)
        } else {
            FixedFields { code, message, node }.serialize(to)
        }
    }
}

impl<'de> Deserialize<'de> for Status {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() || cbor::is_own_error::<D::Error>() {
            let Fields { code, message, node, peer } = Fields::deserialize(from)?;
            Ok(Self { code, message, node, peer })
        } else {
            let FixedFields { code, message, node } = FixedFields::deserialize(from)?;
            Ok(Self { code, message, node, peer: None })
        }
    }
}

/// The codes of gRPC, with its numbers. They travel by name, and one that this release does not know arrives as `Unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Code {
    /// The other side has cancelled the request.
    Cancelled = 1,
    /// The request is wrong, whatever the state of the system.
    InvalidArgument = 3,
    /// The deadline has passed.
    DeadlineExceeded = 4,
    /// What the request names does not exist.
    NotFound = 5,
    /// What the request would create exists already.
    AlreadyExists = 6,
    /// The caller may not do this. An interceptor's refusal has this code.
    PermissionDenied = 7,
    /// A limit or a quota is reached.
    ResourceExhausted = 8,
    /// The system's state does not allow the request.
    FailedPrecondition = 9,
    /// The request was in conflict with another one.
    Aborted = 10,
    /// The request is beyond a valid range, such as the end of a file.
    OutOfRange = 11,
    /// The node does not serve the request.
    Unimplemented = 12,
    /// A handler has panicked, or another invariant is broken.
    Internal = 13,
    /// The node cannot serve the request now, but another node or a later attempt may. A group repeats an idempotent call after it.
    Unavailable = 14,
    /// Data is lost or damaged.
    DataLoss = 15,
    /// The caller has no valid credentials.
    Unauthenticated = 16,
    /// Any other error.
    #[serde(other)]
    Unknown = 2,
}

impl Status {
    /// Makes one that has not travelled yet.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), node: None, peer: None }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.code)?;
        self.node.iter().try_for_each(|node| write!(f, " at {node}"))?;
        write!(f, ": {}", escape(&self.message))
    }
}

impl std::error::Error for Status {}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        Self::new(code_of(&error), error.to_string())
    }
}

pub(crate) fn code_of(error: &CallError) -> Code {
    use CallError as E;
    match error {
        E::NoHandler => Code::Unimplemented,
        E::Failed(_) | E::Encode(_) | E::Decode(_) | E::TooDeep => Code::Internal,
        E::DeadlinePassed | E::Expired => Code::DeadlineExceeded,
        E::ConnectionLost(_) | E::NotConnected(_) | E::Unreachable { .. } => Code::Unavailable,
        E::ShuttingDown | E::Peer(_) | E::NoMembers => Code::Unavailable,
        E::Unavailable(_) | E::EntityStopped(_) => Code::Unavailable,
        E::TooMany | E::LaneFull(_) | E::TooLarge { .. } => Code::ResourceExhausted,
        E::QuestionRefused(_) => Code::InvalidArgument,
        E::Refused(_) => Code::PermissionDenied,
        E::Cycle { .. } | E::AsksItself => Code::Aborted,
        E::Cancelled => Code::Cancelled,
    }
}
