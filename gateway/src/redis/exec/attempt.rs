//! One attempt to run commands on the cluster: reads what they need, runs them on that, and writes what they changed.
//! Nothing of it is seen by others before it commits, so it may be dropped at any point.

use std::collections::BTreeSet;

use nokv_client::{InvalidInput, Mutation, Result, Snapshot, Timestamp, Transaction, Write};
use tokio::time::Instant;

use super::call::Call;
use super::view::{Key, Scope, Stop, View};
use crate::redis::commands::table::Action;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::reply::Reply;

/// What an attempt reads.
pub(crate) enum Source {
    /// The newest value. For one entry only: several might be of different moments.
    Newest,
    Snapshot(Snapshot),
    /// A transaction, begun when the first entry is read. One that only writes needs no snapshot.
    Transaction(Option<Box<Transaction>>),
}

/// One attempt to run commands: reads what they need, runs them, and writes their changes.
pub(crate) struct Attempt<'s> {
    pub(crate) shared: &'s Shared,
    pub(crate) view: View,
    pub(crate) source: Source,
    /// Number of commands behind the present one up to which it is worth a look at what they will lack.
    pub(crate) foresight: usize,
    /// A moment before its first read.
    pub(crate) began: Instant,
}

impl<'s> Attempt<'s> {
    /// One that reads one entry at most, and writes nothing.
    pub(crate) async fn of_newest(shared: &'s Shared) -> Result<Self> {
        let now = shared.clock.now(shared.gateway.client()).await?;
        Ok(Self { shared, view: View::new(now), source: Source::Newest, foresight: usize::MAX, began: Instant::now() })
    }

    /// One that writes nothing.
    pub(crate) async fn of_snapshot(shared: &'s Shared) -> Result<Self> {
        let snapshot = shared.gateway.client().snapshot().await?;
        shared.clock.note(snapshot.version());
        let view = View::new(snapshot.version());
        Ok(Self { shared, view, source: Source::Snapshot(snapshot), foresight: usize::MAX, began: Instant::now() })
    }

    /// One that may write.
    pub(crate) async fn of_transaction(shared: &'s Shared) -> Result<Self> {
        Ok(Self { source: Source::Transaction(None), ..Self::of_newest(shared).await? })
    }

    /// The transaction, which begins now if it has not.
    pub(crate) async fn begun(&mut self) -> Result<Option<&mut Transaction>> {
        let Source::Transaction(transaction) = &mut self.source else { return Ok(None) };
        if transaction.is_none() {
            let begun = self.shared.gateway.client().begin_within_request().await?;
            self.shared.clock.note(begun.start_ts());
            self.view.set_now(begun.start_ts());
            *transaction = Some(Box::new(begun));
        }
        Ok(transaction.as_deref_mut())
    }

    /// Reads the entries that the view does not know.
    pub(crate) async fn read(&mut self, keys: impl Iterator<Item = Key>) -> Result<()> {
        let keys: BTreeSet<Key> = keys.filter(|key| !self.view.knows(key)).collect();
        let Some(first) = keys.first() else { return Ok(()) };
        let client = self.shared.gateway.client();
        if let (Source::Newest, 1) = (&self.source, keys.len()) {
            let found = client.get(first.entry()).await?;
            self.view.learn(first.clone(), found.as_ref());
            return Ok(());
        }
        let entries = keys.iter().map(Key::entry);
        let found = match &self.source {
            Source::Newest => client.batch_get(entries).await?,
            Source::Snapshot(snapshot) => snapshot.batch_get(entries).await?,
            Source::Transaction(_) => match self.begun().await? {
                Some(transaction) => transaction.batch_get(entries).await?,
                None => Default::default(),
            },
        };
        for key in keys {
            let entry = found.get(&key.entry());
            self.view.learn(key, entry);
        }
        Ok(())
    }

    /// Reads entries of different commands, which need not be of one moment. Returns those that are being written.
    pub(crate) async fn read_newest(&mut self, keys: BTreeSet<Key>) -> Result<BTreeSet<Key>> {
        let (found, locked) = self.shared.gateway.client().newest_of(keys.iter().map(Key::entry)).await?;
        let mut left = BTreeSet::new();
        for key in keys {
            let entry = key.entry();
            if locked.contains(&entry) {
                left.insert(key);
            } else {
                self.view.learn(key, found.get(&entry));
            }
        }
        Ok(left)
    }

    /// Runs commands in order, each on what those before it have left.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> Result<Vec<Reply>> {
        self.read(calls.iter().filter(|call| call.reads()).flat_map(Call::keys)).await?;
        let mut replies = Vec::with_capacity(calls.len());
        let mut rest = calls;
        while let [call, behind @ ..] = rest {
            replies.push(self.run_one(call, behind).await?);
            rest = behind;
        }
        Ok(replies)
    }

    /// Runs a command, and reads what it lacks together with what those `behind` it lack.
    pub(crate) async fn run_one(&mut self, call: &Call, behind: &[Call]) -> Result<Reply> {
        let run = match call.command.action {
            Action::Entries(run) | Action::Waits(run) => run,
            Action::Range(range) => return self.run_range(range, call).await,
            Action::Script(how) => return self.evaluate(how, call).await,
            // These need no cluster, and are not sent here.
            Action::Session(_) | Action::BarrierCommand(_) => return Ok(Reply::error("ERR not allowed here")),
        };
        self.check_size()?;
        self.view.seed = fastrand::u64(..);
        // What the commands before it have read is not held against it.
        if self.view.elements.is_full() {
            self.view.elements.keep_changes();
        }
        loop {
            match run(&mut self.scope(call), &call.args) {
                Ok(reply) => return Ok(reply),
                Err(Stop::Error(text)) => return Ok(Reply::error(text)),
                Err(Stop::Unread(unread)) => self.read_for(unread, behind).await?,
                Err(Stop::NoGeneration) => self.renew().await?,
                Err(Stop::Unopened(number)) => {
                    self.shared.databases.open(self.shared.gateway.client(), number).await?;
                }
            }
        }
    }

    /// Fails as the commit would if the changes are too large, before further commands fill the memory.
    fn check_size(&self) -> Result<()> {
        let options = self.shared.gateway.client().options();
        let (bytes, bytes_max) = (self.view.changed_bytes(), options.transaction_bytes_max);
        if bytes <= bytes_max {
            return Ok(());
        }
        let (keys, keys_max) = (self.view.changes().len(), options.transaction_keys_max);
        Err(InvalidInput::TransactionTooLarge { keys, bytes, keys_max, bytes_max }.into())
    }

    pub(crate) fn scope(&mut self, call: &Call) -> Scope<'_> {
        let Shared { databases, cursors, limits, .. } = self.shared;
        Scope { view: &mut self.view, database: call.database, databases, cursors, limits: *limits }
    }

    /// Writes what was changed, if anything was.
    pub(crate) async fn commit(self) -> Result<()> {
        match self.source {
            Source::Transaction(Some(mut transaction)) => {
                let mutations = self.view.mutations(!transaction.is_read_only());
                mutations.into_iter().try_for_each(|mutation| add(&mut transaction, mutation))?;
                transaction.commit().await?;
            }
            _ => {
                let mutations = self.view.mutations(false);
                if !mutations.is_empty() {
                    self.shared.gateway.client().write_together(mutations).await?;
                }
            }
        }
        Ok(())
    }

    /// The moment that it reads at, as far as times to live are concerned.
    pub(crate) fn now(&self) -> Timestamp {
        self.view.now()
    }
}

/// Adds what a view has changed to the transaction that it was read in.
pub(crate) fn add(transaction: &mut Transaction, mutation: Mutation) -> Result<()> {
    match mutation.write {
        Write::Put(value) => transaction.put(mutation.key, value),
        Write::Delete => transaction.delete(mutation.key),
        Write::Lock => transaction.lock_key(mutation.key),
    }
}
