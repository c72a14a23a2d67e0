//! Raft by openraft over this library.

mod batch;
mod cluster;
mod errors;
mod isolated;
mod linear;
mod lives;
mod mixed;
mod noted;
mod ordered;
#[allow(dead_code)] // It has links that other programs use.
mod snapshot;
#[path = "../../examples/raft_kv/store.rs"]
mod store;
mod uplinks;
#[cfg(feature = "openraft-0_10")]
mod v0_10;

use openraft::StorageError;
use openraft::testing::{StoreBuilder, Suite};
use store::{Log, State, TypeConfig};

struct Stores;

impl StoreBuilder<TypeConfig, Log, State> for Stores {
    async fn build(&self) -> Result<((), Log, State), StorageError<u64>> {
        Ok(((), Log::default(), State::default()))
    }
}

/// openraft's own tests of a store, so that a failure elsewhere is no fault of the example's store.
#[test]
fn the_example_s_store_keeps_openraft_s_rules() {
    Suite::test_all(Stores).unwrap();
}
