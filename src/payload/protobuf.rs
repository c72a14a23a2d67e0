//! Protobuf messages by `prost` (feature `prost`). Wrapped in [`Proto`], a generated type works in every declaration: as a request,
//! a response, an item or an error.
//!
//! ```
//! use cluster_quic::protobuf::Proto;
//! use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Method};
//!
//! #[derive(Clone, PartialEq, prost::Message)]
//! struct Hello {
//!     #[prost(string, tag = "1")]
//!     name: String,
//! }
//!
//! const GREET: Method<Proto<Hello>, Proto<Hello>> = Method::new("demo/greet");
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let node = ClusterTransport::in_process(Config::builder("demo").build()?, &InProcessNetwork::new(), "a")?;
//! GREET.serve(&node, |_from, Proto(hello)| async move { Ok(Proto(Hello { name: hello.name + "!" })) })?;
//! let response = GREET.call(&node, node.address(), &Proto(Hello { name: "Ada".into() })).await?;
//! assert_eq!(response.name, "Ada!");
//! # Ok(())
//! # }
//! ```

use std::fmt;
use std::ops::{Deref, DerefMut};

use prost::Message;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::payload::{cbor, shared_bytes};
use crate::wire::typed::MAX_ENCODED;

/// A message that travels in prost's own encoding, as one byte string. So Protobuf's rules decide which changes to it are safe.
///
/// The limit on the memory of a decoded payload counts only the encoded bytes, as tonic's limit does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Proto<T>(pub T);

impl<T: Message> Serialize for Proto<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let len = self.0.encoded_len();
        if len > MAX_ENCODED && cbor::is_own_error::<S::Error>() {
            // The encoder refuses so many bytes before it takes the first, and reports their number.
            return serializer.collect_seq(std::iter::repeat_n(0_u8, len));
        }
        shared_bytes::serialize(&self.0.encode_to_vec().into(), serializer)
    }
}

impl<'de, T: Message + Default> Deserialize<'de> for Proto<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::decode(shared_bytes::deserialize(deserializer)?).map(Self).map_err(Error::custom)
    }
}

impl<T> From<T> for Proto<T> {
    fn from(message: T) -> Self {
        Self(message)
    }
}

impl<T> Deref for Proto<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Proto<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// Shows the message as `Debug` does, so that it can be a declaration's error.
impl<T: fmt::Debug> fmt::Display for Proto<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
