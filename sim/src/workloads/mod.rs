//! Workloads: operations of clients, through the client crate, and their histories. Each workload is a file: its
//! operations, its part of the history, and the call of the checker of the same name.
//!
//! An operation is recorded when it is called, as one whose outcome is unknown; so a client that dies, or never gets a
//! response, needs no special care.
//!
//! | file | what |
//! | --- | --- |
//! | `register.rs`, `raw.rs` | single keys, in transactions of their own and raw |
//! | `bank.rs`, `append.rs`, `sequential.rs` | transactions over regions |
//! | `locking.rs` | the bank's transfers under pessimistic locks |
//! | `isolation.rs` | serializable transactions over keys and ranges, in scenarios of their own |
//! | `table.rs` | coprocessor requests over a table of accounts, in scenarios of their own |
//! | `hot_keys.rs` | bursts of writes, locks and reads of two keys, in scenarios of their own |
//! | `long_reads.rs` | snapshots that are kept for long |
//! | `pushes.rs`, `tikv_client.rs` | operations of TiKV's clients alone, and one of them; readers whose clock is fast |
//! | `ledgers.rs`, `go/` | transfers of a client that behaves as client-go does, and of the production client |
//! | `episodes/` | `mutate`, NoKV's client in Go, reads without a timestamp and range deletions, each in a race |
//! | `feeds.rs` | subscribers of the change feed, a log backup, range deletions |
//! | `client.rs` | the clients, which may die of it |

mod append;
mod bank;
mod client;
pub(crate) mod episodes;
mod feeds;
pub(crate) mod go;
mod hot_keys;
mod isolation;
pub(crate) mod ledgers;
mod locking;
mod long_reads;
mod pushes;
mod raw;
mod register;
mod sequential;
mod table;
mod tikv_client;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nokv_client::{Client, Error};
use nokv_percolator::{Lock, LockKind};
use nokv_proto::errors::ErrorCode;

use crate::gateways::{Gateways, clear_locks, lock_again};
use crate::random::Random;
use crate::scenario::Scenario;
use crate::world::{ClientLink, World};

pub use append::Lists;
pub use bank::Bank;
pub use client::{Actor, connect};
pub use feeds::Feeds;
pub use ledgers::Ledgers;
pub use locking::watch_waiters;
pub use raw::RawKeys;
pub use register::Registers;
pub use sequential::Inserts;
pub use tikv_client::TikvClient;

/// First letters of keys, one in each of up to four regions.
pub const LETTERS: [&str; 4] = ["b", "h", "p", "w"];

/// All workloads of a run and their histories.
#[derive(Debug)]
pub struct Workloads {
    /// The world that they run in.
    pub world: Arc<World>,
    /// Its scenario.
    pub scenario: Scenario,
    /// Clients begin nothing new.
    pub stopping: AtomicBool,
    /// The gateways, in a scenario whose clients are gateways.
    pub gateways: Option<Arc<Gateways>>,
    registers: Registers,
    bank: Bank,
    ledgers: Ledgers,
    lists: Lists,
    inserts: Inserts,
    raw_keys: RawKeys,
    isolated: isolation::Isolated,
    table: table::Table,
    hot_keys: hot_keys::HotKeys,
    unique: AtomicU64,
}

/// Outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It certainly had no effect and never will.
    Without,
    /// Unknown.
    Unknown,
}

impl Workloads {
    /// No history yet.
    pub fn new(world: Arc<World>, scenario: Scenario) -> Arc<Self> {
        Arc::new(Workloads {
            gateways: scenario.has_gateways().then(|| Gateways::new(world.clone(), scenario)),
            world,
            scenario,
            stopping: AtomicBool::new(false),
            registers: Registers::default(),
            bank: Bank::default(),
            ledgers: Ledgers::default(),
            lists: Lists::default(),
            inserts: Inserts::default(),
            raw_keys: RawKeys::default(),
            isolated: isolation::Isolated::default(),
            table: table::Table::default(),
            hot_keys: hot_keys::HotKeys::default(),
            unique: AtomicU64::new(0),
        })
    }

    /// Creates the keys that workloads need, before any fault.
    ///
    /// # Errors
    /// The client's.
    pub async fn prepare(&self, client: &Client) -> Result<(), Error> {
        if self.gateways.is_some() {
            return Ok(());
        }
        if self.scenario.has_hot_keys() {
            self.world.check_reported_commits();
            return Ok(());
        }
        if self.scenario.has_coprocessor() {
            return table::Table::create(client).await;
        }
        *self.world.invariants.history.lock() = Some(Default::default());
        if self.scenario.isolation().is_some() {
            return Ok(());
        }
        self.bank.open_accounts(client).await
    }

    /// One operation of one client. Now and then, all clients only read for a while: a leader that nobody writes to has
    /// followers that are all level, and holds its lease by asking them.
    pub async fn operate(&self, client: &Client, number: u64, random: &mut Random) {
        if self.only_reads() {
            if let Err(error) = self.read_something(client, random).await {
                self.ended("read", &error);
            }
            self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
            return;
        }
        match random.below(100) {
            0..25 => self.registers.operate(self, client, random).await,
            25..50 => self.bank.operate(self, client, random).await,
            50..75 => self.lists.operate(self, client, random).await,
            75..90 => self.inserts.operate(self, client, number, random).await,
            90..97 => self.raw_keys.operate(self, client, random).await,
            _ => long_reads::operate(self, client, random).await,
        }
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// One operation of the other kinds of clients: those that speak as TiKV's do, and those whose clock is fast.
    pub async fn operate_as_others(&self, client: &Client, other: &TikvClient, random: &mut Random) {
        if random.chance(250) {
            pushes::read_ahead(self, client, random).await;
        } else {
            pushes::operate(self, other, random).await;
        }
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// One of the [`episodes`].
    async fn operate_in_episode(&self, program: &episodes::Program, random: &mut Random) {
        program.operate(random).await;
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// One operation on the ledgers, of the production client or of client-go.
    async fn operate_beside_go(&self, client: &Client, go: &go::GoClient, random: &mut Random) {
        self.ledgers.operate(self, client, go, random).await;
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// One operation in a scenario of [`crate::isolation`].
    async fn operate_isolated(&self, client: &Client, other: &TikvClient, random: &mut Random) {
        self.isolated.operate(self, client, other, random).await;
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// One operation in a scenario of [`crate::coprocessor`].
    async fn operate_on_table(&self, client: &Client, link: &ClientLink, random: &mut Random) {
        self.table.operate(self, client, link, random).await;
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// One burst in a scenario of [`crate::hot_keys`].
    async fn operate_on_hot_keys(&self, client: &Client, random: &mut Random) {
        self.hot_keys.operate(self, client, random).await;
        self.world.counts.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// True during a spell of reads: one of three, of a length that the seed decides.
    fn only_reads(&self) -> bool {
        let spell_ms = 1_000 + self.world.options.seed % 4_000;
        u64::try_from(self.world.now().as_millis()).unwrap_or(0) / spell_ms % 3 == 2
    }

    async fn read_something(&self, client: &Client, random: &mut Random) -> Result<(), Error> {
        match random.below(3) {
            0 => self.bank.read_all(self, client).await,
            1 => self.lists.read_newest(self, client).await,
            _ => self.registers.read_all(self, client).await,
        }
    }

    /// Reads everything once. Resolves every lock by that.
    ///
    /// # Errors
    /// The client's: ask again.
    pub async fn read_all(&self, client: &Client) -> Result<(), Error> {
        if self.scenario.isolation().is_some() {
            return self.isolated.read_all(client).await;
        }
        if self.gateways.is_some() {
            return clear_locks(&self.world, client).await;
        }
        if self.scenario.has_coprocessor() {
            return table::Table::read_all(client).await;
        }
        if self.scenario.has_hot_keys() {
            return self.hot_keys.read_all(self, client).await;
        }
        self.registers.read_all(self, client).await?;
        self.bank.read_all(self, client).await?;
        self.lists.read_all(self, client).await?;
        self.inserts.read_all(self, client).await?;
        self.ledgers.read_all(self, client).await?;
        client.scan(nokv_client::ScanRange::all(), 100_000).await?;
        // A range deletion takes the values out of locks, and reads pass what is left.
        let is_emptied =
            |record: &[u8]| Lock::decode(&record.to_vec().into()).is_ok_and(|it| it.kind == LockKind::Lock);
        lock_again(&self.world, client, is_emptied).await?;
        self.raw_keys.read_all(self, client).await
    }

    /// Judges the histories.
    pub fn judge(&self) {
        if self.scenario.isolation().is_some() {
            return self.world.expect("transactions are serializable", self.isolated.judge(self));
        }
        self.world.expect("registers are linearizable", self.registers.judge());
        self.world.expect("a key is a sequence of versions", self.hot_keys.judge());
        self.world.expect("the bank's sum never changes", self.bank.judge());
        self.world.expect("transactions are strong snapshot isolation", self.lists.judge());
        self.world.expect("transactions are atomic and durable", self.ledgers.judge());
        self.world.expect("inserts appear in order", self.inserts.judge());
        self.world.expect("raw writes stay", self.raw_keys.judge());
    }

    /// Outcome of the operation `name` after an error.
    pub(crate) fn ended(&self, name: &str, error: &Error) -> Ended {
        self.world.note(format_args!("{name}: {error}"));
        match error {
            Error::Aborted { .. } | Error::Unavailable { .. } | Error::Locked { .. } => {
                self.world.counts.refused.fetch_add(1, Ordering::Relaxed);
                Ended::Without
            }
            Error::Undetermined { .. } => {
                self.world.counts.unknown.fetch_add(1, Ordering::Relaxed);
                Ended::Unknown
            }
            // A read that takes longer than the safe point is behind, or one as of a time that has not come.
            Error::Refused { .. }
                if matches!(error.code(), ErrorCode::SnapshotTooOld | ErrorCode::TimestampInFuture) =>
            {
                self.world.counts.refused.fetch_add(1, Ordering::Relaxed);
                Ended::Without
            }
            // Nothing else that the workloads do may be refused for good.
            Error::InvalidInput(_) | Error::Refused { .. } | Error::Protocol(_) => {
                self.world.violate("good requests are served", format!("{name}: {error}"));
                Ended::Unknown
            }
        }
    }

    /// A number above 0 that nobody else gets.
    pub(crate) fn unique(&self) -> u64 {
        self.unique.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// The text of a value: its number and, sometimes, padding on either side of each limit for inline values.
pub(crate) fn value_of(number: u64, random: &mut Random) -> String {
    let padding = if random.chance(150) { random.index(700) } else { 0 };
    let padding = if padding < 600 { padding } else { nokv_percolator::INLINE_VALUE_BYTES_MAX + padding - 620 };
    format!("{number}:{}", "x".repeat(padding))
}

/// The number in a value's text.
pub(crate) fn number_in(value: &[u8]) -> Option<u64> {
    let digits = value.split(|byte| *byte == b':').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The letter for the `index`-th thing of its kind, so that things spread over regions.
pub(crate) fn letter(index: u64) -> &'static str {
    let index = usize::try_from(index).unwrap_or(0) % LETTERS.len();
    LETTERS.get(index).copied().unwrap_or("b")
}

/// A pause between two operations of a client.
pub(crate) async fn think(random: &mut Random) {
    let pause = if random.chance(100) { random.millis(50, 500) } else { random.millis(0, 30) };
    tokio::time::sleep(pause.max(Duration::from_micros(1))).await;
}
