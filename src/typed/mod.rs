//! Typed services: one declaration serves sender and handler, and payloads describe themselves.
//!
//! It adds types and their encoding to the calls, subscriptions, streams, tells and gossip of the layers below.
//!
//! * `method`, `feed`, `stream` and `topic` are the declarations, and `service` makes a tower service of a method.
//! * Feeds and streams share `opening`, `receiver`, `outflow`, `ending`, `frames` and `watch`.
//! * `group` sends a request to any member, all members, a quorum or the owners of a key. Its `balancer` chooses a member, `retry`
//!   says when to try another, and an `open_stream` tells the balancer how it has ended.
//! * `error` is the error of every declaration, and `status` is a ready-made error for handlers.

mod balancer;
mod ending;
mod error;
pub(crate) mod feed;
pub(crate) mod frames;
pub mod group;
mod method;
pub(crate) mod open_stream;
mod opening;
mod outflow;
mod receiver;
mod retry;
#[cfg(feature = "tower")]
mod service;
pub mod status;
pub(crate) mod stream;
pub(crate) mod topic;
mod watch;

pub use error::MethodError;
pub use feed::{Feed, Subscription};
pub(crate) use method::Repeat;
pub use method::{Method, MethodCall};
pub use opening::Opening;
pub use receiver::ItemReceiver;
#[cfg(feature = "tower")]
pub use service::MethodClient;
pub use stream::{Duplex, ItemSender, Upload, Uploading};
pub use topic::{GossipTopic, Topic};
#[cfg(feature = "tonic")]
pub(crate) use {ending::Ending, opening::accepted, watch::Watch};

/// Gives a declaration its constructor and its traits, without bounds on its types.
macro_rules! declaration {
    ($name:ident<$($type:ident),*> is $id:ident $(, $field:ident: $default:expr)*) => {
        impl<$($type),*> $name<$($type),*> {
            /// Creates the declaration. `name` identifies it on the wire, so never change the name after a release. Prefix it
            /// with the name of your module, as in `cache/put`.
            pub const fn new(name: &'static str) -> Self {
                Self { name, $($field: $default,)* types: std::marker::PhantomData }
            }

            /// The name that identifies this declaration on the wire.
            pub const fn name(self) -> &'static str {
                self.name
            }
        }

        impl<$($type),*> From<$name<$($type),*>> for crate::error::HandlerId<'static> {
            fn from(declaration: $name<$($type),*>) -> Self {
                Self::$id(declaration.name)
            }
        }

        impl<$($type),*> Clone for $name<$($type),*> {
            fn clone(&self) -> Self {
                *self
            }
        }

        impl<$($type),*> Copy for $name<$($type),*> {}

        impl<$($type),*> std::fmt::Debug for $name<$($type),*> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, "{}({})", stringify!($name), self.name)
            }
        }
    };
}
use declaration;
