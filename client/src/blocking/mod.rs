//! The client without async: the same operations, each of which blocks its thread until it is done. For programs that
//! have no tokio runtime, and for threads of one that may block (`tokio::task::spawn_blocking`).
//!
//! Here: the client itself, which owns a runtime of one thread. `transaction`, `snapshot`, `space`: what is begun by
//! it.
//!
//! ```no_run
//! use nokv_client::blocking::Client;
//!
//! # fn main() -> nokv_client::Result<()> {
//! let client = Client::open(["127.0.0.1:20160"])?;
//! client.set("apple", "1")?;
//! let visits = client.update(|txn| {
//!     let visits = txn.get("visits")?.map_or(0, |value| value.len()) + 1;
//!     txn.set("visits", "|".repeat(visits))?;
//!     Ok(visits)
//! })?;
//! client.drain();
//! # Ok(())
//! # }
//! ```

mod snapshot;
mod space;
mod transaction;

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use nokv_percolator::Timestamp;
use tokio::runtime::{Builder, Runtime};

pub use self::snapshot::{Range, Snapshot};
pub use self::space::{Space, SpaceRange, SpaceSnapshot, SpaceTransaction};
pub use self::transaction::Transaction;
use crate::error::{Error, Result};
use crate::options::Options;
use crate::read::scan::{Pair, ScanRange};
use crate::txn::isolation::Isolation;
use crate::txn::run::{ConflictRetry, TransactionError};

/// A client of one cluster whose methods block. Cheap to clone; clones share everything.
///
/// Its methods panic on a thread that drives a runtime, as an async function does: use [`crate::Client`] there.
#[derive(Clone, Debug)]
pub struct Client {
    client: crate::Client,
    runtime: Arc<OwnRuntime>,
}

/// A runtime that may be dropped anywhere. A plain one waits for its threads, which panics in async code.
#[derive(Debug)]
struct OwnRuntime(Option<Runtime>);

impl Deref for OwnRuntime {
    type Target = Runtime;

    fn deref(&self) -> &Runtime {
        self.0.as_ref().expect("it is taken out only on drop")
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Client {
    /// See [`crate::Client::connect_to_cluster`].
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the runtime's thread cannot be started.
    pub fn connect_to_cluster(addresses: impl IntoIterator<Item = String>, options: Options) -> Result<Self> {
        Client::over(crate::Client::connect_to_cluster(addresses, options))
    }

    /// Wraps an asynchronous `client`.
    ///
    /// # Errors
    /// As [`Client::connect_to_cluster`].
    pub fn over(client: crate::Client) -> Result<Self> {
        // One thread that goes on between two calls: commits end there, and locks are kept alive.
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("nokv-client").enable_all().build();
        let failed = |error: std::io::Error| Error::Unavailable {
            operation: "client thread startup",
            waited: Duration::ZERO,
            last: error.to_string(),
        };
        Ok(Client { client, runtime: Arc::new(OwnRuntime(Some(runtime.map_err(failed)?))) })
    }

    /// The underlying asynchronous client, for operations without a blocking method: see [`Client::block_on`].
    pub fn client(&self) -> &crate::Client {
        &self.client
    }

    /// See [`crate::Client::isolation`].
    pub fn isolation(&self) -> Isolation {
        self.client.isolation()
    }

    /// See [`crate::Client::with_isolation`].
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> Self {
        Client { client: self.client.with_isolation(isolation), runtime: self.runtime.clone() }
    }

    /// Waits for an operation of [`Client::client`].
    ///
    /// ```no_run
    /// # fn example(client: nokv_client::blocking::Client) -> nokv_client::Result<()> {
    /// client.block_on(client.client().raw_put("apple", "1"))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn block_on<F: Future>(&self, operation: F) -> F::Output {
        self.runtime.block_on(operation)
    }

    /// See [`crate::Client::get`].
    ///
    /// # Errors
    /// As [`crate::Client::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.block_on(self.client.get(key))
    }

    /// See [`crate::Client::put`].
    ///
    /// # Errors
    /// As [`crate::Client::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Timestamp> {
        self.block_on(self.client.put(key, value))
    }

    /// See [`crate::Client::delete`].
    ///
    /// # Errors
    /// As [`crate::Client::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.block_on(self.client.delete(key))
    }

    /// See [`crate::Client::scan`].
    ///
    /// # Errors
    /// As [`crate::Client::scan`].
    pub fn scan(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.block_on(self.client.scan(range.into(), limit))
    }

    /// See [`crate::Client::begin`].
    ///
    /// # Errors
    /// As [`crate::Client::begin`].
    pub fn begin(&self) -> Result<Transaction> {
        Ok(Transaction::new(self.block_on(self.client.begin())?, self.clone()))
    }

    /// See [`crate::Client::begin_pessimistic`].
    ///
    /// # Errors
    /// As [`crate::Client::begin_pessimistic`].
    pub fn begin_pessimistic(&self) -> Result<Transaction> {
        Ok(Transaction::new(self.block_on(self.client.begin_pessimistic())?, self.clone()))
    }

    /// Runs `work` in a transaction and commits it, retrying on conflicts: see [`crate::Client::run`].
    ///
    /// # Errors
    /// As [`crate::Client::run`].
    pub fn run<T, E: TransactionError>(&self, work: impl FnMut(&mut Transaction, u32) -> Result<T, E>) -> Result<T, E> {
        self.run_each(Client::begin, work)
    }

    /// Like [`Client::run`], without the attempt number, as in `nokv-embedded`.
    ///
    /// # Errors
    /// As [`Client::run`].
    pub fn update<T>(&self, mut work: impl FnMut(&mut Transaction) -> Result<T>) -> Result<T> {
        self.run(|transaction, _attempt| work(transaction))
    }

    /// Like [`Client::run`], with a pessimistic transaction ([`Client::begin_pessimistic`]).
    ///
    /// # Errors
    /// As [`Client::run`].
    pub fn run_pessimistic<T, E: TransactionError>(
        &self,
        work: impl FnMut(&mut Transaction, u32) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run_each(Client::begin_pessimistic, work)
    }

    /// See [`crate::Client::transact`].
    ///
    /// # Errors
    /// As [`crate::Client::transact`].
    pub fn transact<T, E: From<Error>>(&self, work: impl FnMut(&mut Transaction) -> Result<T, E>) -> Result<T, E> {
        self.transact_each(Client::begin, work)
    }

    /// See [`crate::Client::transact_pessimistic`].
    ///
    /// # Errors
    /// As [`crate::Client::transact`].
    pub fn transact_pessimistic<T, E: From<Error>>(
        &self,
        work: impl FnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.transact_each(Client::begin_pessimistic, work)
    }

    fn transact_each<T, E: From<Error>>(
        &self,
        begin: fn(&Self) -> Result<Transaction>,
        mut work: impl FnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut retry = ConflictRetry::new(&self.client);
        loop {
            let mut transaction = begin(self)?;
            let error = match work(&mut transaction) {
                Ok(value) => match transaction.commit() {
                    Ok(_) => return Ok(value),
                    Err(error) => error,
                },
                Err(error) => transaction.into_abort().ok_or(error)?,
            };
            if !self.block_on(retry.may_run_again(&error)) {
                return Err(error.into());
            }
        }
    }

    fn run_each<T, E: TransactionError>(
        &self,
        begin: fn(&Self) -> Result<Transaction>,
        mut work: impl FnMut(&mut Transaction, u32) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut retry = ConflictRetry::new(&self.client);
        let mut attempt = 1;
        loop {
            let mut transaction = begin(self)?;
            let outcome = match work(&mut transaction, attempt) {
                Ok(value) => transaction.commit().map(|_| value).map_err(E::from),
                failed => failed,
            };
            let Err(error) = outcome else { return outcome };
            if !self.block_on(retry.may_run_again(&error)) {
                return Err(error);
            }
            attempt += 1;
        }
    }

    /// See [`crate::Client::snapshot`].
    ///
    /// # Errors
    /// As [`crate::Client::snapshot`].
    pub fn snapshot(&self) -> Result<Snapshot> {
        Ok(Snapshot::new(self.block_on(self.client.snapshot())?, self.clone()))
    }

    /// See [`crate::Client::snapshot_at`].
    ///
    /// # Errors
    /// As [`crate::Client::snapshot_at`].
    pub fn snapshot_at(&self, time: SystemTime) -> Result<Snapshot> {
        Ok(Snapshot::new(self.block_on(self.client.snapshot_at(time))?, self.clone()))
    }

    /// See [`crate::Client::named_snapshot`].
    ///
    /// # Errors
    /// As [`crate::Client::named_snapshot`].
    pub fn named_snapshot(&self, name: &str) -> Result<Snapshot> {
        Ok(Snapshot::new(self.block_on(self.client.named_snapshot(name))?, self.clone()))
    }

    /// Waits until all background work is done: see [`crate::Client::drain`]. Call it before the program exits.
    pub fn drain(&self) {
        self.block_on(self.client.drain());
    }
}
