//! Records reads, and tells a writer above which timestamp it has to commit because of them: this store's own reads
//! from `read_timestamps.rs`, and those of earlier leaders from `max_ts_sync.rs`.

use std::time::Duration;

use nokv_client::failpoints::VALIDATE_WITHOUT_TIMESTAMP;
use nokv_engine::{Engine, failpoint};
use nokv_percolator::{Key, Timestamp};
use nokv_raftstore::RequestContext;
use tokio::time::{Instant, sleep};

use super::commit_failpoints::{IGNORE_EARLIER_LEADERS, IGNORE_NEWEST_READS};
use super::max_ts_sync::{Leadership, ORACLE_PAUSE};
use super::read_timestamps::{ReadTag, Reads};
use super::turns::Turn;
use super::{ExecuteError, Executor};

/// How long a prewrite waits for a timestamp that it cannot do without: an election of placement.
const BOUND_WAIT_MAX: Duration = Duration::from_secs(2);

impl<E: Engine> Executor<E> {
    /// A read at `version` that has begun.
    pub(super) fn read_at(&self, version: Timestamp) -> Reads {
        match version {
            Timestamp::MAX if [IGNORE_NEWEST_READS, VALIDATE_WITHOUT_TIMESTAMP].into_iter().any(failpoint::is_on) => {
                Reads::default()
            }
            Timestamp::MAX => Reads { at: Timestamp::ZERO, turn: self.max_ts_sync.turns.current() },
            at => Reads::at(at),
        }
    }

    /// Records a read of encoded keys, before it looks for in-memory locks and takes its view.
    pub(super) fn record_read<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>, version: Timestamp, tag: ReadTag) {
        let read = self.read_at(version);
        keys.into_iter().for_each(|key| self.read_timestamps.note_key(key, read, tag));
    }

    /// A timestamp that was allocated after `turn`; `None` if that takes the oracle, and it does not respond.
    pub(super) async fn timestamp_after(&self, turn: Turn) -> Option<Timestamp> {
        match self.max_ts_sync.turns.timestamp_after(turn) {
            None => Box::pin(self.max_ts_sync.timestamp()).await,
            known => known,
        }
    }

    /// A new timestamp, if the oracle responds.
    pub(crate) async fn new_timestamp(&self) -> Option<Timestamp> {
        self.max_ts_sync.timestamp().await
    }

    /// Gives the reads of the newest version so far a timestamp, so that they move no commit that is allocated later.
    pub(crate) async fn date_reads(&self) {
        self.timestamp_after(self.max_ts_sync.turns.last_used()).await;
    }

    /// How far `keys`, whose locks are applied, may have been read without them. `None`: that takes a timestamp, and
    /// there is none to be had.
    pub(crate) async fn read_bound(
        &self,
        context: &RequestContext,
        keys: &[Key],
        own: ReadTag,
    ) -> Result<Option<Timestamp>, ExecuteError> {
        let encoded = || keys.iter().map(Key::as_encoded);
        // The view confirms that no other leader has come between the lock and this look at the table.
        let leadership = Leadership::of(&self.view(context, encoded()).await?);
        let Reads { at, turn } = self.read_timestamps.of(context.region_id, encoded(), own);
        let (sync, began) = (&self.max_ts_sync, Instant::now());
        let is_first = leadership.is_first() || failpoint::is_on(IGNORE_EARLIER_LEADERS);
        let earlier = if is_first { Some(Timestamp::ZERO) } else { sync.drawn(leadership).map(|it| it.timestamp) };
        if let Some((earlier, dated)) = earlier.zip(sync.turns.timestamp_after(turn)) {
            return Ok(Some(at.max(earlier).max(dated)));
        }
        while sync.has_oracle() && began.elapsed() < BOUND_WAIT_MAX {
            if let Some(now) = sync.timestamp().await {
                sync.note_drawn(leadership, now, self);
                return Ok(Some(at.max(now)));
            }
            sleep(ORACLE_PAUSE).await;
        }
        Ok(None)
    }

    /// Allocates the timestamp of each leadership as soon as it begins. One that waited for the first write would lie
    /// above the commit timestamp that this write brings. Returns if there is no oracle.
    pub(crate) async fn date_leaderships(&self) {
        let sync = &self.max_ts_sync;
        while sync.has_oracle() {
            let regions = self.raftstore.new_leaders().await.into_iter();
            let led = regions.filter_map(|region| Leadership::here(&self.raftstore, region));
            let undrawn: Vec<_> = led.filter(|leadership| sync.drawn(*leadership).is_none()).collect();
            // A standby's timestamps say nothing of its clock, and it takes no writes.
            let is_open = |it: &&Leadership| self.raftstore.standby_mark(it.region).is_open();
            while undrawn.iter().any(|leadership| is_open(&leadership)) {
                if let Some(now) = sync.ask(1).await {
                    undrawn.iter().filter(is_open).for_each(|it| sync.note_drawn(*it, now, self));
                    break;
                }
                sleep(ORACLE_PAUSE).await;
            }
        }
    }
}
