//! The state that all handles, and the thread in the background, share.
//! Its behaviours are in `commit.rs`, `collect.rs` and `close.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use nokv_clock::{Allocator, ClockReading};
use nokv_engine::{Cf, EmbeddedRecord, Engine, raft_keys};
use nokv_percolator::{Key, Timestamp, cached_value};
use parking_lot::Mutex;

use crate::builder::Options;
use crate::commit::{Committer, Times};
use crate::expiries::Expiries;
use crate::hot_keys::HotKeys;
use crate::newest_commits::NewestCommits;
use crate::readers::Readers;
use crate::recent_commits::{Reads, RecentCommits};
use crate::snapshot::read_value;
use crate::spaces::Spaces;
use crate::stats::Counters;
use crate::syncs::Syncs;
use crate::written_sample::WrittenSample;
use crate::{Error, Isolation, Result, Snapshot};

/// An open store.
///
/// Invariant: `published` is the last commit whose batch, and every batch before it, a view taken now would show.
#[derive(Debug)]
pub(crate) struct Store<E: Engine> {
    pub(crate) engine: E,
    pub(crate) options: Options,
    pub(crate) clock: Clock,
    pub(crate) readers: Arc<Readers>,
    /// Open transactions whose reads are checked.
    pub(crate) transactions: Arc<Readers>,
    pub(crate) spaces: Spaces,
    pub(crate) syncs: Arc<Syncs>,
    pub(crate) counters: Counters,
    /// Held for a step of a collection or a sweep, whose view would keep what another step removes. Taken before
    /// the lock of the committer.
    pub(crate) upkeep: Mutex<()>,
    /// One commit at a time.
    pub(crate) committer: Mutex<Committer>,
    pub(crate) newest: NewestCommits,
    /// No commit from before this opening is newer.
    pub(crate) opened_at: Timestamp,
    pub(crate) published: AtomicU64,
    /// True if the last process may have left something to collect.
    pub(crate) may_have_garbage: bool,
    /// The process that opened the store.
    pub(crate) process_id: u32,
}

impl<E: Engine> Store<E> {
    /// Takes over an engine that holds a store, or nothing yet.
    ///
    /// # Errors
    /// [`Error::BelongsToCluster`], without the path; those of the engine.
    pub(crate) fn open(engine: E, options: Options) -> Result<Self> {
        let record = EmbeddedRecord::load(&engine)?;
        if let Some(ident) = engine.get(Cf::Raft, &raft_keys::store_ident_key())? {
            // A version byte, the cluster, the store; the rest is the server's business.
            let number =
                |at: usize| ident.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_le_bytes);
            let (cluster, store) = (number(1).unwrap_or(0), number(9).unwrap_or(0));
            return Err(Error::BelongsToCluster { path: String::new(), store, cluster });
        }
        if record.is_some_and(|record| record.serves) {
            return Err(Error::BelongsToCluster { path: String::new(), store: 0, cluster: 0 });
        }
        let record = record.unwrap_or_default();
        let clock = Clock {
            origin: Instant::now(),
            #[cfg(test)]
            set_ms: options.clock_ms.clone(),
        };
        let safe_point = Timestamp(record.safe_point);
        // The last timestamp that may have been given out before.
        let opened_at = Timestamp(Timestamp::compose(record.bound_ms, 0).0.saturating_sub(1)).max(safe_point);
        let expiries = Expiries::load(&engine, record.bound_ms, opened_at)?;
        if let Some(cache) = engine.read_cache() {
            cache.set_newest_bytes(options.newest_versions_bytes);
        }
        Ok(Self {
            committer: Mutex::new(Committer {
                times: Times { allocator: Allocator::starting_at(record.bound_ms, clock.now()), record },
                written: WrittenSample::default(),
                hot_keys: options.key_writes_max.map(HotKeys::new),
                recent: match options.isolation {
                    Isolation::Snapshot => None,
                    Isolation::Serializable => Some(RecentCommits::new(options.recent_commits_bytes, opened_at)),
                },
                refusal: None,
            }),
            newest: NewestCommits::new(opened_at),
            engine,
            options,
            readers: Arc::new(Readers::new(safe_point)),
            transactions: Arc::new(Readers::new(Timestamp::ZERO)),
            spaces: Spaces::new(record.bound_ms, clock.now(), expiries),
            clock,
            upkeep: Mutex::new(()),
            syncs: Arc::default(),
            counters: Counters::default(),
            opened_at,
            published: AtomicU64::new(opened_at.0),
            // After an orderly end the bound is the millisecond behind the last commit.
            may_have_garbage: safe_point.physical_ms() + 1 < record.bound_ms,
            process_id: std::process::id(),
        })
    }

    /// Rejects a write in a forked child. The child shares the parent's files, but has none of its threads, and its
    /// copy of a mutex may be locked for ever. So call this before taking any lock.
    ///
    /// # Errors
    /// [`Error::Forked`].
    pub(crate) fn check_process(&self) -> Result<()> {
        if std::process::id() == self.process_id { Ok(()) } else { Err(Error::Forked) }
    }

    /// The newest moment that can be read.
    pub(crate) fn published(&self) -> Timestamp {
        Timestamp(self.published.load(Ordering::SeqCst))
    }

    /// The store as it is now.
    pub(crate) fn snapshot(&self) -> Snapshot<E> {
        let reader = self.readers.enter(|| self.published()).expect("the safe point is never above the last commit");
        Snapshot::new(self, reader, self.present())
    }

    /// The store as it is now, for a transaction.
    pub(crate) fn transaction_snapshot(&self) -> Snapshot<E> {
        // It has its place before it sees anything, so that no commit is forgotten in between.
        let place = (self.options.isolation == Isolation::Serializable)
            .then(|| self.transactions.enter(|| self.published()).expect("nothing is ever collected for these"));
        self.snapshot().of_transaction(place.map(Reads::new))
    }

    /// The newest committed value of a key, and the moment at which it was that.
    ///
    /// # Errors
    /// Those of the engine, also from the sync of the key's last commit.
    pub(crate) fn get(&self, key: Key) -> Result<(Option<Bytes>, Timestamp)> {
        let at = self.published();
        if let Some(found) = self.engine.read_cache().and_then(|cache| cached_value(cache, &key, at))
            && self.readers.safe_point() <= at
        {
            self.wait_for_sync(&key, at)?;
            return Ok((found.map(|found| found.value), at));
        }
        let (view, at) = self.view_now();
        self.wait_for_sync(&key, at)?;
        Ok((read_value(&view, key, at)?, at))
    }

    /// As [`Syncs::wait_for_key`], but without a lock for most other keys.
    fn wait_for_sync(&self, key: &Key, at: Timestamp) -> Result<()> {
        match self.syncs.oldest_unsynced(at) {
            Some(oldest) if self.newest.known().may_reach(key, oldest) => self.syncs.wait_for_key(at, key),
            _ => Ok(()),
        }
    }

    /// A view, and the newest moment that is in it whole. For one read: nothing holds collection back afterwards.
    fn view_now(&self) -> (E::View, Timestamp) {
        loop {
            // The timestamp first, and then the view: what was committed in between is in it, and newer.
            let at = self.published();
            let view = self.engine.view();
            if self.readers.safe_point() <= at {
                return (view, at);
            }
        }
    }
}

/// The machine's clocks.
#[derive(Debug)]
pub(crate) struct Clock {
    origin: Instant,
    #[cfg(test)]
    set_ms: Option<Arc<AtomicU64>>,
}

impl Clock {
    pub(crate) fn now(&self) -> ClockReading {
        #[cfg(test)]
        if let Some(ms) = self.set_ms.as_ref().map(|ms| ms.load(Ordering::SeqCst)) {
            return ClockReading { wall_ms: ms, steady_ms: ms };
        }
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let ms = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        ClockReading { wall_ms: ms(since_1970), steady_ms: ms(self.origin.elapsed()) }
    }
}
