//! A log and a state machine in memory. The state is all written texts, joined.

use std::collections::BTreeMap;
use std::io::{Cursor, Read, Result};
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::{Stream, TryStreamExt};
use openraft_0_10::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft_0_10::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft_0_10::{
    EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot, StoredMembership,
};

openraft_0_10::declare_raft_types!(pub(super) Types: D = String, R = ());

pub(super) type Data = Cursor<Vec<u8>>;

#[derive(Clone, Default)]
pub(super) struct Store(Arc<Mutex<Stored>>);

#[derive(Default)]
pub(super) struct Stored {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    pub(super) log: BTreeMap<u64, EntryOf<Types>>,
    applied: SnapshotMetaOf<Types>,
    pub(super) state: Vec<u8>,
    snapshot: Option<SnapshotOf<Types, Data>>,
}

impl Store {
    pub(super) fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().unwrap()
    }
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> Result<Vec<EntryOf<Types>>> {
        Ok(self.lock().log.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn get_log_state(&mut self) -> Result<LogState<Types>> {
        let stored = self.lock();
        let last = stored.log.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState { last_purged_log_id: stored.purged, last_log_id: last.or(stored.purged) })
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<()> {
        self.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I: IntoIterator<Item = EntryOf<Types>>>(
        &mut self,
        entries: I,
        done: IOFlushed<Types>,
    ) -> Result<()> {
        self.lock().log.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<()> {
        self.lock().log.split_off(&last.map_or(0, |last| last.index + 1));
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> Result<()> {
        let mut stored = self.lock();
        stored.purged = Some(last);
        stored.log.retain(|index, _| *index > last.index);
        Ok(())
    }
}

impl RaftStateMachine<Types> for Store {
    type SnapshotData = Data;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = self.lock().applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S: Stream<Item = Result<EntryResponder<Types>>> + Unpin>(
        &mut self,
        mut entries: S,
    ) -> Result<()> {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut stored = self.lock();
            stored.applied.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(text) => stored.state.extend_from_slice(text.as_bytes()),
                EntryPayload::Membership(members) => {
                    stored.applied.last_membership =
                        StoredMembership::new(Some(entry.log_id), members);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        mut snapshot: Data,
    ) -> Result<()> {
        let mut stored = self.lock();
        stored.state.clear();
        snapshot.read_to_end(&mut stored.state)?;
        stored.applied = meta.clone();
        stored.snapshot = Some(Snapshot { meta: meta.clone(), snapshot });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, Data>>> {
        Ok(self.lock().snapshot.clone())
    }
}

impl RaftSnapshotBuilder<Types> for Store {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Data>> {
        let mut stored = self.lock();
        let snapshot =
            Snapshot { meta: stored.applied.clone(), snapshot: Cursor::new(stored.state.clone()) };
        Ok(stored.snapshot.insert(snapshot).clone())
    }
}
