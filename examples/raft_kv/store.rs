//! A log store and a state machine, which every application of openraft has. These two keep everything in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Cursor, Result};
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, StoredMembership};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// The store's types. Nodes have numbers, and a `BasicNode` holds a node's address.
    pub(crate) TypeConfig: D = Write, R = ()
);

/// Sets a key to a value. An application's own type should be an `enum`, because only that can grow while nodes of
/// two releases run (`docs/upgrading.md`).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Write {
    pub(crate) key: String,
    pub(crate) value: String,
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "write to {}", self.key)
    }
}

pub(crate) type Raft = openraft::Raft<TypeConfig, State>;
pub(crate) type Entry = EntryOf<TypeConfig>;
pub(crate) type LogId = LogIdOf<TypeConfig>;
pub(crate) type Vote = VoteOf<TypeConfig>;
pub(crate) type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;
pub(crate) type SnapshotData = Cursor<Vec<u8>>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// The log and the vote. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<LogData>>);

#[derive(Default)]
struct LogData {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
}

impl Log {
    fn data(&self) -> MutexGuard<'_, LogData> {
        self.0.lock().expect("no panic while locked")
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64>>(&mut self, range: R) -> Result<Vec<Entry>> {
        Ok(self.data().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>> {
        Ok(self.data().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>> {
        let data = self.data();
        let last = data.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState { last_purged_log_id: data.purged, last_log_id: last.or(data.purged) })
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<()> {
        self.data().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> Result<()>
    where
        I: IntoIterator<Item = Entry>,
    {
        self.data().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<()> {
        self.data().entries.split_off(&last.map_or(0, |last| last.index + 1));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<()> {
        let mut data = self.data();
        data.purged = Some(upto);
        data.entries = data.entries.split_off(&(upto.index + 1));
        Ok(())
    }
}

/// The state machine: all keys with their values. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct State(Arc<Mutex<StateData>>);

#[derive(Default)]
struct StateData {
    applied: Option<LogId>,
    membership: StoredMembershipOf<TypeConfig>,
    values: BTreeMap<String, Arc<str>>,
    snapshot: Option<Snapshot>,
}

impl State {
    fn data(&self) -> MutexGuard<'_, StateData> {
        self.0.lock().expect("no panic while locked")
    }

    /// Returns the keys that begin with `prefix`, and their values.
    pub(crate) fn read(&self, prefix: &str) -> Vec<(String, String)> {
        let data = self.data();
        let found = data.values.range(prefix.to_owned()..);
        let found = found.take_while(|(key, _)| key.starts_with(prefix));
        found.map(|(key, value)| (key.clone(), value.to_string())).collect()
    }
}

impl RaftStateMachine<TypeConfig> for State {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembershipOf<TypeConfig>)> {
        let data = self.data();
        Ok((data.applied, data.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<()>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>>> + Unpin,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut data = self.data();
            data.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(Write { key, value }) => {
                    data.values.insert(key, value.into());
                }
                EntryPayload::Membership(members) => {
                    data.membership = StoredMembership::new(Some(entry.log_id), members);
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

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>> {
        Ok(self.data().snapshot.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<()> {
        let text = String::from_utf8_lossy(snapshot.get_ref());
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let values = lines.map(|(key, value)| (key.to_owned(), value.into())).collect();
        let mut data = self.data();
        data.values = values;
        data.applied = meta.last_log_id;
        data.membership = meta.last_membership.clone();
        data.snapshot = Some(Snapshot { meta: meta.clone(), snapshot });
        Ok(())
    }
}

impl RaftSnapshotBuilder<TypeConfig> for State {
    type SnapshotData = SnapshotData;

    /// A snapshot is text with a line for each key.
    async fn build_snapshot(&mut self) -> Result<Snapshot> {
        // Copies no value, so writes go on soon.
        let (applied, membership, values) = {
            let data = self.data();
            (data.applied, data.membership.clone(), data.values.clone())
        };
        let mut text = String::new();
        for (key, value) in &values {
            text.extend([key, " ", value, "\n"]);
        }
        let meta = SnapshotMeta { last_log_id: applied, last_membership: membership };
        let snapshot = Snapshot { meta, snapshot: Cursor::new(text.into_bytes()) };
        let kept = snapshot.clone();
        self.data().snapshot = Some(kept);
        Ok(snapshot)
    }
}
