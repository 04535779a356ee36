//! SQLite, with a write-ahead log and one table that is clustered by key.
//! It allows one writer at a time, so all threads share a connection.

use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use rusqlite::{Connection, OptionalExtension as _};

use super::{CACHE_BYTES, Pair, Store, changed};

const GET: &str = "SELECT value FROM pairs WHERE key = ?";
const PUT: &str = "INSERT OR REPLACE INTO pairs VALUES (?, ?)";
const SCAN: &str = "SELECT key, value FROM pairs WHERE key >= ? ORDER BY key";

/// The connection, and whether it syncs each commit.
pub struct Sqlite(Mutex<(Connection, bool)>);

impl Sqlite {
    pub fn open(path: &Path) -> Self {
        let db = Connection::open(path.join("sqlite")).unwrap();
        // The other stores also keep other processes out, and so need no file lock for each transaction.
        let setup = format!(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
             PRAGMA cache_size = -{}; CREATE TABLE pairs (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID",
            CACHE_BYTES >> 10
        );
        db.execute_batch(&setup).unwrap();
        Self(Mutex::new((db, false)))
    }

    fn lock(&self) -> MutexGuard<'_, (Connection, bool)> {
        self.0.lock().unwrap()
    }

    fn write(&self, sync: bool, work: impl FnOnce(&Connection)) {
        let (db, syncs) = &mut *self.lock();
        if std::mem::replace(syncs, sync) != sync {
            db.pragma_update(None, "synchronous", if sync { "FULL" } else { "NORMAL" }).unwrap();
        }
        db.prepare_cached("BEGIN IMMEDIATE").unwrap().execute(()).unwrap();
        work(db);
        db.prepare_cached("COMMIT").unwrap().execute(()).unwrap();
    }
}

fn read(db: &Connection, key: &[u8]) -> Option<Vec<u8>> {
    db.prepare_cached(GET).unwrap().query_row([key], |row| row.get(0)).optional().unwrap()
}

fn put(db: &Connection, key: &[u8], value: &[u8]) {
    db.prepare_cached(PUT).unwrap().execute([key, value]).unwrap();
}

impl Store for Sqlite {
    fn commit(&self, pairs: &[Pair], sync: bool) {
        self.write(sync, |db| pairs.iter().for_each(|(key, value)| put(db, key, value)));
    }

    fn get(&self, key: &[u8]) -> bool {
        read(&self.lock().0, key).is_some_and(|value| !value.is_empty())
    }

    fn change(&self, key: &[u8]) {
        self.write(false, |db| put(db, key, &changed(&read(db, key).unwrap())));
    }

    fn scan(&self, from: &[u8], rows: usize) -> usize {
        let (db, _) = &*self.lock();
        let mut query = db.prepare_cached(SCAN).unwrap();
        let pairs = query.query_map([from], |row| Pair::try_from(row)).unwrap();
        pairs.take(rows).map(Result::unwrap).count()
    }
}
