//! The database that all members reach: one SQLite file, with a row for each entity. Its calls are short, so they may block.

use std::path::Path;
use std::sync::{Arc, Mutex};

use cluster_quic::atomr::StartFailure;
use rusqlite::{Connection, OptionalExtension, params};
use serde::Serialize;
use serde::de::DeserializeOwned;

type Result<T> = std::result::Result<T, StartFailure>;

/// The fence, part one: an instance that loads a row shuts out all with a lower number.
const LOAD: &str = "INSERT INTO rows (kind, key, fence) VALUES (?1, ?2, ?3)
                    ON CONFLICT DO UPDATE SET fence = ?3 WHERE fence < ?3
                    RETURNING state";

/// Part two: only the instance that has loaded it last may write.
const SAVE: &str = "UPDATE rows SET state = ?4 WHERE kind = ?1 AND key = ?2 AND fence = ?3";

const SCHEMA: &str =
    "CREATE TABLE rows (kind TEXT, key TEXT, fence INTEGER, state TEXT, PRIMARY KEY (kind, key))";

const REFUSED: &str = "a later instance has this row";

#[derive(Clone)]
pub(crate) struct Store(Arc<Mutex<Connection>>);

/// One entity's row, as one of its instances may use it.
pub(crate) struct Row {
    store: Store,
    kind: &'static str,
    key: String,
    fence: i64,
}

impl Store {
    pub(crate) fn create(file: &Path) -> Result<Self> {
        let store = Self::open(file)?;
        store.with(|db| db.execute_batch(&format!("PRAGMA journal_mode = WAL; {SCHEMA}")))?;
        Ok(store)
    }

    pub(crate) fn open(file: &Path) -> Result<Self> {
        let connection = Connection::open(file)?;
        // The demo kills processes, but not the machine.
        connection.pragma_update(None, "synchronous", "OFF")?;
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    pub(crate) fn load<S: DeserializeOwned + Default>(
        &self,
        kind: &'static str,
        key: &str,
        fence: u64,
    ) -> Result<(Row, S)> {
        let fence = i64::try_from(fence)?;
        let loaded = self.with(|db| {
            db.query_one(LOAD, params![kind, key, fence], |row| row.get(0)).optional()
        })?;
        let json: Option<String> = loaded.ok_or(REFUSED)?;
        let state = json.map_or(Ok(S::default()), |json| serde_json::from_str(&json))?;
        Ok((Row { store: self.clone(), kind, key: key.into(), fence }, state))
    }

    /// The keys of the carts that have a deadline.
    pub(crate) async fn open_carts(self) -> Result<Vec<String>> {
        let query = "SELECT key FROM rows WHERE kind = 'cart' AND state ->> 'deadline' IS NOT NULL";
        self.with(|db| db.prepare(query)?.query_map([], |row| row.get(0))?.collect())
    }

    fn with<T>(&self, work: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T> {
        Ok(work(&self.0.lock().expect("no query panics"))?)
    }
}

impl Row {
    pub(crate) fn save(&self, state: &impl Serialize) -> Result<()> {
        let json = serde_json::to_string(state)?;
        let changed = self
            .store
            .with(|db| db.execute(SAVE, params![self.kind, self.key, self.fence, json]))?;
        if changed == 1 { Ok(()) } else { Err(REFUSED.into()) }
    }
}
