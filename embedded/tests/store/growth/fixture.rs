//! A store and a transaction with a given amount of one thing, the same among plain keys and in a space.
//!
//! ```text
//!   k/a…  LIVE[0..3]  k/m…  LIVE[3..]  k/z…      piled up before, between and after the six keys that are read
//! ```

use std::time::Duration;

use nokv_embedded::{
    Db, Durability, Isolation, Result, RocksEngine, RocksOptions, Sharding, Snapshot, Space, Transaction,
};
use nokv_growth::Axis;
use tempfile::TempDir;

pub const LIVE: [&str; 6] = ["k/b1", "k/b2", "k/b3", "k/x1", "k/x2", "k/x3"];
pub const KEY: &str = LIVE[1];
pub const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Case {
    Keys,
    OldVersions,
    DeletedKeys,
    /// On values of this size.
    LockRecords(usize),
    Collected,
    Expired,
    WrittenLater,
    Puts,
    Deletions,
    Locks,
    Reads,
    Savepoints,
}

pub const CASES: [(Axis, &str, Case); 13] = [
    (Axis::LiveData, "keys", Case::Keys),
    (Axis::History, "old versions", Case::OldVersions),
    (Axis::History, "deleted keys", Case::DeletedKeys),
    (Axis::History, "lock records", Case::LockRecords(5)),
    (Axis::History, "lock records on uncached values", Case::LockRecords(200_000)),
    (Axis::History, "collected keys", Case::Collected),
    (Axis::History, "expired entries", Case::Expired),
    (Axis::History, "keys written after the snapshot", Case::WrittenLater),
    (Axis::TransactionSize, "puts", Case::Puts),
    (Axis::TransactionSize, "deletions", Case::Deletions),
    (Axis::TransactionSize, "locks", Case::Locks),
    (Axis::TransactionSize, "serializable reads", Case::Reads),
    (Axis::TransactionSize, "savepoints", Case::Savepoints),
];

pub struct Fixture {
    pub db: Db,
    pub space: Space,
    pub txn: Option<Transaction>,
    /// The keys that the transaction has read or written beforehand.
    pub txn_size: usize,
    old_snapshot: Option<Snapshot>,
    case: Case,
    pile: Vec<String>,
    fresh_keys: usize,
    _folder: TempDir,
}

impl Fixture {
    pub fn new(case: Case, size: usize, is_sharded: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let builder = Db::builder("").durability(Durability::Buffered);
        // The cache is what lets reads skip lock records. Elsewhere it would hide what an uncached read costs.
        let builder = if matches!(case, Case::LockRecords(_)) { builder } else { builder.newest_versions_bytes(0) };
        let builder = builder.history(if case == Case::Collected { Duration::ZERO } else { HOUR });
        let builder =
            builder.isolation(if case == Case::Reads { Isolation::Serializable } else { Isolation::Snapshot });
        let db = builder.over(RocksEngine::open_embedded(folder.path(), &RocksOptions::default()).unwrap()).unwrap();
        db.stop_background_work();
        let pile = (0..size).map(|number| format!("k/{}{number:05}", ["a", "m", "z"][number % 3])).collect();
        if is_sharded {
            db.sharded_space("space", Sharding::hash().with_shards(3)).unwrap();
        }
        let space = db.space("space").unwrap();
        let mut fixture =
            Self { db, space, txn: None, txn_size: 0, old_snapshot: None, case, pile, fresh_keys: 0, _folder: folder };
        fixture.fill().unwrap();
        if case == Case::WrittenLater {
            fixture.old_snapshot = Some(fixture.db.snapshot());
            fixture.db.update(|txn| fixture.each(txn, &fixture.pile, Work::Put)).unwrap();
        }
        fixture
    }

    fn fill(&self) -> Result<()> {
        let each = |keys: &[String], work| self.db.update(|txn| self.each(txn, keys, work));
        let live = LIVE.map(String::from);
        each(&live, Work::Put)?;
        match self.case {
            Case::OldVersions => self.pile.iter().try_for_each(|_| each(&live, Work::Put)),
            Case::LockRecords(bytes) => {
                for key in LIVE {
                    self.db.put(key, vec![7; bytes]).and(self.space.put(key, vec![7; bytes]))?;
                }
                self.pile.iter().try_for_each(|_| each(&live, Work::Lock))
            }
            Case::DeletedKeys | Case::Collected => {
                each(&self.pile, Work::Put)?;
                each(&self.pile, Work::Delete)?;
                if self.case == Case::Collected { self.db.collect_garbage() } else { Ok(()) }
            }
            Case::Expired => {
                let ttl = Duration::from_millis(1);
                self.db.update(|txn| {
                    self.pile.iter().try_for_each(|key| txn.space(&self.space).put_with_ttl(key, "value", ttl))
                })?;
                while self.space.iter().count() > LIVE.len() {
                    std::thread::sleep(ttl);
                }
                Ok(())
            }
            Case::WrittenLater | Case::Puts | Case::Savepoints => Ok(()),
            Case::Keys | Case::Deletions | Case::Locks | Case::Reads => each(&self.pile, Work::Put),
        }
    }

    /// Checks that the expired entries have been there until now. Removes them.
    pub fn assert_unswept(&self) {
        if self.case == Case::Expired {
            assert_eq!(self.db.sweep_spaces().unwrap(), self.pile.len() as u64);
        }
    }

    /// A new snapshot, unless the case is about an old one.
    pub fn snapshot(&self) -> Snapshot {
        self.old_snapshot.clone().unwrap_or_else(|| self.db.snapshot())
    }

    /// Begins the transaction, unless it is open.
    pub fn ensure_transaction(&mut self) {
        if self.txn.is_some() {
            return;
        }
        let work = match self.case {
            Case::Puts => Some(Work::Put),
            Case::Deletions => Some(Work::Delete),
            Case::Locks => Some(Work::Lock),
            Case::Reads => Some(Work::Read),
            Case::Savepoints => Some(Work::PutAfterSavepoint),
            _ => None,
        };
        let mut txn = self.db.begin();
        if let Some(work) = work {
            self.each(&mut txn, &self.pile, work).unwrap();
            self.txn_size = 2 * self.pile.len();
        }
        self.txn = Some(txn);
    }

    pub fn end_transaction(&mut self) {
        self.txn = None;
    }

    /// A key that has not been used, outside the range that is read.
    pub fn fresh_key(&mut self) -> String {
        self.fresh_keys += 1;
        format!("new/{:05}", self.fresh_keys)
    }

    fn each(&self, txn: &mut Transaction, keys: &[String], work: Work) -> Result<()> {
        for key in keys {
            if work == Work::PutAfterSavepoint {
                txn.savepoint();
            }
            match work {
                Work::Put | Work::PutAfterSavepoint => {
                    txn.put(key, "value").and(txn.space(&self.space).put(key, "value"))
                }
                Work::Delete => txn.delete(key).and(txn.space(&self.space).delete(key)),
                Work::Lock => txn.lock_key(key).and(txn.space(&self.space).lock_key(key)),
                Work::Read => txn.get(key).and(txn.space(&self.space).get(key)).map(drop),
            }?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Put,
    PutAfterSavepoint,
    Delete,
    Lock,
    Read,
}
