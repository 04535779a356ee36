//! One attempt to run commands on the cluster: reads what they need, runs them on that, and writes what they changed.
//! Nothing of it is seen by others before it commits, so it may be dropped at any point.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_client::{InvalidInput, Pair, Result, ScanRange, Snapshot, Timestamp, Write};
use nokv_spaces::Value;
use tokio::time::Instant;

use super::call::Call;
use super::view::{Key, Scope, Stop, View};
use crate::contention::{Serializable, Strategy};
use crate::limits::budget::Budget;
use crate::redis::commands::table::Action;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::reply::Reply;

/// What an attempt reads.
pub(crate) enum Source {
    /// The newest value. For one entry only: several might be of different moments.
    Newest,
    Snapshot(Snapshot),
    /// A transaction, begun when the first entry is read. One that only writes needs no snapshot.
    Transaction(Option<Box<Serializable>>),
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
    strategy: Strategy,
    /// See [`super::transact::Batch::is_independent`].
    is_independent: bool,
    /// It is never committed, so it needs no database to exist.
    pub(crate) is_rehearsal: bool,
    /// See [`super::transact::Batch::is_block`].
    pub(crate) is_block: bool,
    /// Why a script of the block was stopped. No further command runs.
    pub(crate) stopped_script: Option<String>,
    pub(crate) reads_ranges: bool,
    /// See [`Serializable::first_expiry_ms`]. Set by the commit.
    pub(crate) first_expiry_ms: Option<u64>,
}

impl<'s> Attempt<'s> {
    fn new(shared: &'s Shared, now: Timestamp, source: Source) -> Self {
        Self {
            shared,
            view: View::new(now),
            source,
            foresight: usize::MAX,
            began: Instant::now(),
            strategy: Strategy::default(),
            is_independent: false,
            is_rehearsal: false,
            is_block: false,
            stopped_script: None,
            reads_ranges: false,
            first_expiry_ms: None,
        }
    }

    /// One that reads one entry at most, and writes nothing.
    pub(crate) async fn of_newest(shared: &'s Shared) -> Result<Self> {
        let now = shared.clock.now(shared.gateway.client()).await?;
        Ok(Self::new(shared, now, Source::Newest))
    }

    /// One that writes nothing.
    pub(crate) async fn of_snapshot(shared: &'s Shared) -> Result<Self> {
        let snapshot = shared.gateway.client().snapshot().await?;
        shared.clock.note(snapshot.version());
        Ok(Self::on_snapshot(shared, snapshot))
    }

    /// The same on a snapshot that was taken after its commands had arrived.
    pub(crate) fn on_snapshot(shared: &'s Shared, snapshot: Snapshot) -> Self {
        Self::new(shared, snapshot.version(), Source::Snapshot(snapshot))
    }

    /// One that may write.
    pub(crate) async fn of_transaction(shared: &'s Shared, strategy: Strategy, is_independent: bool) -> Result<Self> {
        Ok(Self { source: Source::Transaction(None), strategy, is_independent, ..Self::of_newest(shared).await? })
    }

    /// The transaction, which begins now if it has not.
    pub(crate) async fn begun(&mut self) -> Result<Option<&mut Serializable>> {
        let Source::Transaction(transaction) = &mut self.source else { return Ok(None) };
        if transaction.is_none() {
            let begun = self.strategy.begin(self.shared.gateway.client()).await?;
            self.shared.clock.note(begun.read_ts());
            self.view.set_now(begun.read_ts());
            *transaction = Some(Box::new(begun));
        }
        Ok(transaction.as_deref_mut())
    }

    /// Locks entries before anything is read.
    pub(crate) async fn lock_first(&mut self, keys: BTreeSet<Key>) -> Result<()> {
        let client = self.shared.gateway.client();
        let Some(begun) = self.begun().await? else { return Ok(()) };
        begun.lock(client, keys.iter().map(Key::entry)).await?;
        let now = begun.read_ts();
        self.view.set_now(now);
        Ok(())
    }

    /// The timestamp of reads that need no validation.
    pub(crate) async fn read_ts(&mut self) -> Result<Timestamp> {
        Ok(self.begun().await?.map(|begun| begun.read_ts()).unwrap_or(self.now()))
    }

    /// The first committed pairs of `range`, which a transaction validates.
    pub(crate) async fn read_range(&mut self, range: ScanRange, rows: usize) -> Result<Vec<Pair>> {
        if let Source::Snapshot(snapshot) = &self.source {
            return snapshot.scan(range, rows).await;
        }
        self.reads_ranges = true;
        let Some(begun) = self.begun().await? else { return Ok(Vec::new()) };
        begun.transaction.scan_committed(range, rows, begun.read_ts()).await
    }

    /// The same without values, in a transaction.
    pub(crate) async fn read_range_keys(&mut self, range: ScanRange, rows: usize) -> Result<Vec<Bytes>> {
        self.reads_ranges = true;
        let Some(begun) = self.begun().await? else { return Ok(Vec::new()) };
        begun.transaction.scan_committed_keys(range, rows, begun.read_ts()).await
    }

    /// Reads the entries that the view does not know.
    pub(crate) async fn read(&mut self, keys: impl Iterator<Item = Key>) -> Result<()> {
        let keys: BTreeSet<Key> = keys.filter(|key| !self.view.knows(key)).collect();
        let Some(first) = keys.first() else { return Ok(()) };
        let client = self.shared.gateway.client();
        if let (Source::Newest, 1) = (&self.source, keys.len()) {
            let found = client.get(first.entry()).await?;
            self.confirm_expiry(found.iter()).await?;
            self.view.learn(first.clone(), found.as_ref());
            return Ok(());
        }
        let entries = keys.iter().map(Key::entry);
        let validates = self.validates_entries();
        let found = match &self.source {
            Source::Newest => client.batch_get(entries).await?,
            Source::Snapshot(snapshot) => snapshot.batch_get(entries).await?,
            Source::Transaction(_) => match self.begun().await? {
                Some(begun) if validates => begun.transaction.batch_get(entries).await?,
                Some(begun) => {
                    begun.lock(client, entries.clone()).await?;
                    client.batch_get_at(entries, begun.read_ts()).await?
                }
                None => Default::default(),
            },
        };
        if matches!(self.source, Source::Newest) {
            self.confirm_expiry(found.values()).await?;
        }
        for key in keys {
            let entry = found.get(&key.entry());
            self.view.learn(key, entry);
        }
        Ok(())
    }

    /// Reads entries of different commands, which need not be of one moment. Returns those that are being written.
    pub(crate) async fn read_newest(&mut self, keys: BTreeSet<Key>) -> Result<BTreeSet<Key>> {
        let (found, locked) = self.shared.gateway.client().newest_of(keys.iter().map(Key::entry)).await?;
        self.confirm_expiry(found.values()).await?;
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

    /// Keeps entries that were read without a timestamp from expiring early, and then coming back.
    async fn confirm_expiry(&mut self, found: impl Iterator<Item = &Bytes>) -> Result<()> {
        let ends_ms: Vec<u64> = found.filter_map(|bytes| Value::decode(bytes).ok()?.ends_at_ms).collect();
        let client = self.shared.gateway.client();
        let now = self.shared.clock.confirm(self.view.now(), ends_ms, || client.timestamp()).await?;
        self.view.correct_now(now);
        Ok(())
    }

    /// Runs commands in order, each on what those before it have left.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> Result<Vec<Reply>> {
        self.read_named(calls).await?;
        let mut replies = Vec::with_capacity(calls.len());
        let (mut rest, mut held) = (calls, Budget::held());
        while let [call, behind @ ..] = rest {
            let reply = self.run_one(call, behind).await?;
            reply.count(&mut held).await?;
            replies.push(reply);
            rest = if self.stopped_script.is_some() { &[] } else { behind };
        }
        Ok(replies)
    }

    /// Runs a command, and reads what it lacks together with what those `behind` it lack.
    pub(crate) async fn run_one(&mut self, call: &Call, behind: &[Call]) -> Result<Reply> {
        // What waits is in a box: this future is made for every command, and most find what they need.
        let run = match call.command.action {
            Action::Entries(run) | Action::Waits(run) => run,
            Action::Range(range) => return Box::pin(self.run_range(range, call)).await,
            Action::Script(how) => return Box::pin(self.evaluate(how, call)).await,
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
                Err(Stop::Unread(unread)) => Box::pin(self.read_for(unread, behind)).await?,
                Err(Stop::NoGeneration) => Box::pin(self.renew()).await?,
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

    /// False if the entries that it reads are locked, or may change before the commit.
    fn validates_entries(&self) -> bool {
        !self.is_independent && !self.strategy.takes_locks()
    }

    /// Writes what was changed, if anything was. This ends the attempt. If nothing was changed and `confirms_read` is
    /// set, waits until a semi-synchronous standby has what was read.
    pub(crate) async fn commit(&mut self, confirms_read: bool) -> Result<()> {
        let changes = self.view.changes();
        let Source::Transaction(Some(mut begun)) = std::mem::replace(&mut self.source, Source::Newest) else {
            if !changes.is_empty() {
                self.shared.gateway.client().write_together(changes).await?;
            }
            return Ok(());
        };
        if !changes.is_empty() && self.validates_entries() {
            // An element can change while its entry keeps the same bytes, so the entry's version is validated too.
            let collections: Vec<Bytes> = self.view.unchanged_collections().map(Key::entry).collect();
            if !collections.is_empty() {
                begun.transaction.batch_get_committed(collections, begun.read_ts()).await?;
            }
        }
        if let Some((at_ms, key)) = self.view.first_expiry(self.is_independent) {
            begun.expires(&key.entry(), at_ms);
            self.first_expiry_ms = begun.first_expiry_ms;
        }
        let unchanged_at = (confirms_read && changes.is_empty()).then(|| begun.read_ts());
        for mutation in changes {
            match mutation.write {
                Write::Put(value) => begun.transaction.put(mutation.key, value)?,
                Write::Delete => begun.transaction.delete(mutation.key)?,
                Write::Lock => begun.transaction.lock_key(mutation.key)?,
            }
        }
        begun.commit().await?;
        match unchanged_at {
            Some(read_ts) => Box::pin(self.shared.gateway.client().confirm_unchanged(read_ts)).await,
            None => Ok(()),
        }
    }

    /// The moment that it reads at, as far as times to live are concerned.
    pub(crate) fn now(&self) -> Timestamp {
        self.view.now()
    }
}
