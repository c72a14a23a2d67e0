//! Raft by openraft over this library.

mod batch;
#[path = "../values/cases.rs"]
mod cases;
mod cluster;
mod errors;
mod isolated;
mod linear;
mod lives;
mod mixed;
mod noted;
mod ordered;
mod refused;
mod rpcs;
mod snapshot;
#[path = "../../examples/raft_kv/store.rs"]
mod store;
mod uplinks;
mod values;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use store::{Log, State, TypeConfig};

struct Stores;

impl StoreBuilder<TypeConfig, Log, State> for Stores {
    async fn build(&self) -> Result<((), Log, State), StorageError<TypeConfig>> {
        Ok(((), Log::default(), State::default()))
    }
}

/// openraft's own tests of a store, so that a failure elsewhere is no fault of the example's store.
#[tokio::test(start_paused = true)]
async fn the_example_s_store_keeps_openraft_s_rules() {
    Suite::test_all(Stores).await.unwrap();
}
