//! A cluster and a transaction with a given amount of one thing, the same among plain keys and in a space.
//!
//! ```text
//!   k/a…  LIVE[0..3]  k/m…  LIVE[3..]  k/z…      piled up before, between and after the six keys that are read
//! ```

use std::time::Duration;

use nokv_client::{
    Client, Isolation, Options, Result, Sharding, Snapshot, Space, SpaceTransaction, Timestamp, Transaction,
};
use nokv_engine::Engine as _;
use nokv_growth::Axis;
use nokv_percolator::{BatchRollback, Key};

use crate::cluster::Cluster;

pub const LIVE: [&str; 6] = ["k/b1", "k/b2", "k/b3", "k/x1", "k/x2", "k/x3"];
pub const KEY: &str = LIVE[1];
pub const SHARDS: u16 = 3;
pub const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Case {
    Keys,
    OldVersions,
    DeletedKeys,
    LockRecords,
    RollbackMarks,
    Expired,
    WrittenLater,
    Puts,
    Deletions(Isolation),
    Locks,
    Reads,
}

pub const CASES: [(Axis, &str, Case); 13] = [
    (Axis::LiveData, "keys", Case::Keys),
    (Axis::History, "old versions", Case::OldVersions),
    (Axis::History, "deleted keys", Case::DeletedKeys),
    (Axis::History, "lock records", Case::LockRecords),
    (Axis::History, "rollback marks", Case::RollbackMarks),
    (Axis::History, "expired entries", Case::Expired),
    (Axis::History, "keys written after the snapshot", Case::WrittenLater),
    (Axis::TransactionSize, "puts", Case::Puts),
    (Axis::TransactionSize, "deletions", Case::Deletions(Isolation::Snapshot)),
    (Axis::TransactionSize, "serializable deletions", Case::Deletions(Isolation::Serializable)),
    (Axis::TransactionSize, "deletions under read committed", Case::Deletions(Isolation::ReadCommitted)),
    (Axis::TransactionSize, "pessimistic locks", Case::Locks),
    (Axis::TransactionSize, "serializable reads", Case::Reads),
];

#[derive(Clone, Copy)]
enum Work {
    Put,
    PutExpiring,
    Delete,
    Lock,
}

pub struct Fixture {
    pub client: Client,
    pub space: Space,
    /// Taken before each run, unless the case is about an old one.
    pub snapshot: Snapshot,
    pub txn: Option<Transaction>,
    /// The keys that the transaction has read, written or locked beforehand.
    pub txn_size: usize,
    cluster: Cluster,
    case: Case,
    pile: Vec<String>,
    fresh_keys: usize,
}

impl Fixture {
    pub async fn new(case: Case, size: usize, is_sharded: bool) -> Self {
        let cluster = Cluster::new();
        cluster.state.lock().can_choose = true;
        // A stream reads a whole page, which must be full at both scales. No heartbeat falls into a measurement.
        let client = cluster.client_with(Options { scan_page_rows: 16, lock_ttl_base: HOUR, ..Options::default() });
        let pile = (0..size).map(|number| format!("k/{}{number:05}", ["a", "m", "z"][number % 3])).collect();
        if is_sharded {
            client.sharded_space("space", Sharding::hash().with_shards(SHARDS)).await.unwrap();
        }
        let (space, snapshot) = (client.space("space").await.unwrap(), client.snapshot().await.unwrap());
        let mut fixture = Self { client, space, snapshot, txn: None, txn_size: 0, cluster, case, pile, fresh_keys: 0 };
        fixture.fill().await.unwrap();
        fixture
    }

    async fn fill(&mut self) -> Result<()> {
        let live = LIVE.map(String::from);
        self.commit(&live, Work::Put).await?;
        for key in live.iter().chain(self.pile.iter().filter(|_| self.case == Case::Keys)) {
            self.client.raw_put(key, "value").await?;
        }
        match self.case {
            Case::OldVersions | Case::LockRecords => {
                for _ in &self.pile {
                    self.commit(&live, if self.case == Case::OldVersions { Work::Put } else { Work::Lock }).await?;
                }
            }
            Case::RollbackMarks => {
                for _ in &self.pile {
                    self.roll_back(self.client.timestamp().await?);
                }
            }
            Case::DeletedKeys => {
                self.commit(&self.pile, Work::Put).await?;
                self.commit(&self.pile, Work::Delete).await?;
            }
            Case::Expired => {
                self.commit(&self.pile, Work::PutExpiring).await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Case::WrittenLater => {
                self.snapshot = self.client.snapshot().await?;
                self.commit(&self.pile, Work::Put).await?;
            }
            Case::Puts => {}
            Case::Keys | Case::Deletions(_) | Case::Locks | Case::Reads => self.commit(&self.pile, Work::Put).await?,
        }
        Ok(())
    }

    fn roll_back(&self, start_ts: Timestamp) {
        let keys = LIVE.iter().map(|key| Key::encode(key.as_bytes())).collect();
        let mut state = self.cluster.state.lock();
        let outcome = BatchRollback { keys, start_ts }.execute(&state.engine.view()).unwrap();
        state.apply(&outcome.batch);
    }

    async fn commit(&self, keys: &[String], work: Work) -> Result<()> {
        let mut txn = self.client.begin().await?;
        self.each(&mut txn, keys, work)?;
        txn.commit().await?;
        self.client.drain().await;
        Ok(())
    }

    fn each(&self, txn: &mut Transaction, keys: &[String], work: Work) -> Result<()> {
        keys.iter().try_for_each(|key| match work {
            Work::Put => txn.put(key, "value").and(txn.space(&self.space).put(key, "value")),
            Work::PutExpiring => txn.space(&self.space).put_with_ttl(key, "value", Duration::from_millis(1)),
            Work::Delete => txn.delete(key).and(txn.space(&self.space).delete(key)),
            Work::Lock => txn.lock_key(key).and(txn.space(&self.space).lock_key(key)),
        })
    }

    /// Begins the transaction, unless it is open.
    pub async fn ensure_transaction(&mut self) {
        if self.txn.is_none() {
            self.txn = Some(self.begin().await.unwrap());
        }
        if self.case != Case::WrittenLater {
            self.snapshot = self.client.snapshot().await.unwrap();
        }
        self.cluster.take_trace();
    }

    async fn begin(&mut self) -> Result<Transaction> {
        let mut txn = match self.case {
            Case::Deletions(isolation) => self.client.with_isolation(isolation).begin().await?,
            Case::Reads => self.client.with_isolation(Isolation::Serializable).begin().await?,
            Case::Locks => self.client.begin_pessimistic().await?,
            _ => self.client.begin().await?,
        };
        match self.case {
            Case::Puts => self.each(&mut txn, &self.pile, Work::Put)?,
            Case::Deletions(_) => self.each(&mut txn, &self.pile, Work::Delete)?,
            Case::Locks => txn.lock_keys(&self.pile).await?,
            Case::Reads => drop(txn.batch_get(&self.pile).await?),
            _ => return Ok(txn),
        }
        self.txn_size = self.pile.len();
        Ok(txn)
    }

    /// A large transaction goes on; any other is begun anew, so that it does not conflict with single writes.
    pub async fn next_operation(&mut self) {
        if self.txn_size == 0 {
            self.txn = None;
            self.client.drain().await;
        }
    }

    pub fn txn(&mut self) -> &mut Transaction {
        self.txn.as_mut().unwrap()
    }

    pub fn in_space(&mut self) -> SpaceTransaction<'_> {
        self.txn.as_mut().unwrap().space(&self.space)
    }

    /// A key that has not been used, outside the range that is read.
    pub fn fresh_key(&mut self) -> String {
        self.fresh_keys += 1;
        format!("a/{:05}", self.fresh_keys)
    }
}
