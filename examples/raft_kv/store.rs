//! A log store and a state machine, which every application of openraft has. These two keep everything in memory.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::Cursor;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::storage::{LogFlushed, LogState, RaftLogStorage, RaftStateMachine, Snapshot};
use openraft::{
    BasicNode, Entry, EntryPayload, LogId, RaftLogReader, RaftSnapshotBuilder, SnapshotMeta,
    StorageError, StoredMembership, Vote,
};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// The store's types. Nodes have numbers, and a [`BasicNode`] holds a node's address.
    pub(crate) TypeConfig: D = Write, R = ()
);

/// Sets a key to a value. An application's own type should be an `enum`, because only that can grow while nodes of
/// two releases run (`docs/upgrading.md`).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Write {
    pub(crate) key: String,
    pub(crate) value: String,
}

type Result<T> = std::result::Result<T, StorageError<u64>>;

/// The log and the vote. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<LogData>>);

#[derive(Default)]
struct LogData {
    vote: Option<Vote<u64>>,
    purged: Option<LogId<u64>>,
    entries: BTreeMap<u64, Entry<TypeConfig>>,
}

impl Log {
    fn data(&self) -> MutexGuard<'_, LogData> {
        self.0.lock().expect("no panic while locked")
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<TypeConfig>>> {
        Ok(self.data().entries.range(range).map(|(_, entry)| entry.clone()).collect())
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

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<()> {
        self.data().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        Ok(self.data().vote)
    }

    async fn append<I>(&mut self, entries: I, done: LogFlushed<TypeConfig>) -> Result<()>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + Send,
        I::IntoIter: Send,
    {
        self.data().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        done.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<()> {
        self.data().entries.split_off(&from.index);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<()> {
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
    applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, BasicNode>,
    values: BTreeMap<String, Arc<str>>,
    snapshot: Option<Snapshot<TypeConfig>>,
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
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        let data = self.data();
        Ok((data.applied, data.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + Send,
        I::IntoIter: Send,
    {
        let mut data = self.data();
        let mut answers = Vec::new();
        for entry in entries {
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
            answers.push(());
        }
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>> {
        Ok(self.data().snapshot.clone())
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, BasicNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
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
    /// A snapshot is text with a line for each key.
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>> {
        // Copies no value, so writes go on soon.
        let (applied, membership, values) = {
            let data = self.data();
            (data.applied, data.membership.clone(), data.values.clone())
        };
        let mut text = String::new();
        for (key, value) in &values {
            text.extend([key, " ", value, "\n"]);
        }
        let meta = SnapshotMeta {
            last_log_id: applied,
            last_membership: membership,
            snapshot_id: format!("{applied:?}"),
        };
        let snapshot = Snapshot { meta, snapshot: Box::new(Cursor::new(text.into_bytes())) };
        let kept = snapshot.clone();
        self.data().snapshot = Some(kept);
        Ok(snapshot)
    }
}
