//! [`KeyList`]: the application's function that lists the keys to start.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;

use super::StartFailure;
use crate::util::tasks::BoxFuture;

type Listing = BoxFuture<'static, Result<Vec<String>, StartFailure>>;
type List = dyn Fn() -> Listing + Send + Sync;

/// Programs may rely on `EntityKind` being unwind safe.
#[derive(Clone)]
pub(in crate::cluster::entities) struct KeyList(Arc<AssertUnwindSafe<Box<List>>>);

impl KeyList {
    pub(in crate::cluster::entities) fn new<F>(list: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, StartFailure>> + Send + 'static,
    {
        Self(Arc::new(AssertUnwindSafe(Box::new(move || list().boxed()))))
    }

    pub(in crate::cluster::entities) fn call(&self) -> Listing {
        (self.0.0)()
    }
}

impl fmt::Debug for KeyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyList")
    }
}
