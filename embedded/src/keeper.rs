//! The thread in the background: syncs what was committed without, collects old versions, and sweeps spaces.
//! It ends with the store, or when a sync fails. A failure of another job ends only that job.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nokv_engine::Engine;
use parking_lot::Mutex;

use crate::collect::Collection;
use crate::store::Store;
use crate::sweep::Sweeper;
use crate::{Error, Result};

/// Handle of the thread, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Keeper {
    running: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

impl Keeper {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the system cannot.
    pub(crate) fn start<E: Engine>(store: &Arc<Store<E>>) -> Result<Self> {
        let (stop, stopped) = channel();
        let store = Arc::clone(store);
        let run = move || {
            if let Err(error) = keep(&store, |pause| stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)) {
                report(&store, error);
            }
        };
        let thread = std::thread::Builder::new().name("nokv-embedded".to_owned()).spawn(run);
        let thread = thread.map_err(|error| Error::Disk(format!("failed to start the background thread: {error}")))?;
        Ok(Self { running: Mutex::new(Some((stop, thread))) })
    }

    /// Ends the thread, and waits for it.
    pub(crate) fn stop(&self) {
        let Some((stop, thread)) = self.running.lock().take() else { return };
        drop(stop);
        // If it panicked, its message is on the process's error stream.
        let _ = thread.join();
    }
}

/// Longest interval: a year.
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 86_400);

/// After a failed write the next commit gets the same error. But nobody else may ever read what is damaged.
fn report<E: Engine>(store: &Store<E>, error: Error) {
    if error != Error::Closed {
        store.counters.failure.lock().get_or_insert(error);
    }
}

/// Works until `pause`, which waits for that long, says that it is over.
fn keep<E: Engine>(store: &Store<E>, pause: impl Fn(Duration) -> bool) -> Result<()> {
    // Whoever says "never" means it; a moment that far away cannot be computed.
    let interval = store.options.sync_interval.min(INTERVAL_MAX);
    let now = Instant::now();
    let (mut next_sync, mut next_step, mut next_sweep) = (now + interval, now, now);
    let (mut collection, mut sweeper) = (Collection::default(), Sweeper::new());
    // Commits go on beside a damaged record, and still need their syncs.
    let give_up = |error| {
        report(store, error);
        INTERVAL_MAX
    };
    while pause(next_sync.min(next_step).min(next_sweep).saturating_duration_since(Instant::now())) {
        if Instant::now() >= next_sync {
            store.syncs.sync_all(&store.engine)?;
            next_sync = Instant::now() + interval;
        }
        if Instant::now() >= next_step {
            store.options.snapshot_age_max.into_iter().for_each(|age_max| store.readers.end_older_than(age_max));
            next_step = Instant::now() + collection.step(store).unwrap_or_else(give_up);
        }
        if Instant::now() >= next_sweep {
            next_sweep = Instant::now() + sweeper.step(store).unwrap_or_else(give_up);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use nokv_engine::{Cf, MemoryEngine, WriteBatch};
    use nokv_percolator::Key;

    use super::*;
    use crate::builder::Options;
    use crate::{Db, Durability};

    #[test]
    fn commits_are_still_synced_after_garbage_collection_has_met_a_damaged_record() {
        let engine = MemoryEngine::new();
        let commit_ts = Db::unkept(engine.clone()).unwrap().put("damaged", "value").unwrap();
        let mut damage = WriteBatch::new();
        damage.put(Cf::Write, &Key::encode(b"damaged").append_ts(commit_ts), b"");
        engine.write(&damage, true).unwrap();
        let options = Options { durability: Durability::Buffered, sync_interval: Duration::ZERO, ..Options::default() };
        let db = Db::unkept_with(engine.crash(0), options).unwrap();
        let (store, rounds) = (db.store(), Cell::new(0));
        let pause = |_| {
            if rounds.replace(rounds.get() + 1) == 1 {
                assert!(matches!(db.stats().unwrap().failure, Some(Error::Corrupt(_))));
                db.put("later", "value").unwrap();
                assert!(store.engine.unsynced_batches() > 0);
            }
            rounds.get() <= 2
        };
        keep(store, pause).unwrap();
        assert_eq!(store.engine.unsynced_batches(), 0);
    }
}
