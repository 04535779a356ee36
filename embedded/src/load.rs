//! Loading many pairs at once, where nothing is yet: they become finished tables, which the engine takes in as they
//! are. They pass neither the log nor write buffers.
//!
//! ```text
//!   nothing is there ─► timestamps ─► their bound, synced ─► tables, aside ─► taken in ─► published
//!   └───────────────────────── under the lock of the committer ──────────────────────────────────┘
//! ```
//!
//! The lock is held all along, because taking tables in removes what was committed there in between. The bound is
//! synced first, since tables are on disk before what the log holds. The engine takes in the values first, and then all
//! records at once: so a crash leaves all of it, or nothing that anybody sees.

use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, ReadView, WriteBatch, WriteOp};
use nokv_percolator::Key;

use crate::Result;
use crate::commit::{Write, mutation, one_phase};
use crate::store::Store;

/// Name of the engine's import.
const NAME: &str = "embedded-load";
/// Keys whose records are made together.
const PART_KEYS: usize = 1_000;

impl<E: Engine> Store<E> {
    /// Commits `writes`, which stand in the order of their keys, as finished tables, if nothing was ever written from
    /// the first of them to the last. If something was, it does nothing, and gives them back.
    ///
    /// # Errors
    /// As [`Store::commit`], but for a conflict.
    pub(crate) fn load(&self, writes: Vec<(Key, Write)>) -> Result<Option<Vec<(Key, Write)>>> {
        self.check_process()?;
        let (Some((first, _)), Some((last, _))) = (writes.first(), writes.last()) else { return Ok(None) };
        let first = first.clone();
        let end = last.behind_versions();
        let range = KeyRange::new(first.as_encoded(), &end);
        let mut committer = self.committer.lock();
        if let Some(refusal) = &committer.refusal {
            return Err(refusal.clone());
        }
        // Tables that are taken in while there is a view have to be written again later.
        if self.has_records(range)? {
            return Ok(Some(writes));
        }
        let mut next = committer.times.clone();
        let start_ts = self.draw(&mut next)?;
        let mut bound = WriteBatch::new();
        self.put_record(&next.record, &mut bound);
        self.engine.write(&bound, true)?;
        committer.times = next;
        let mut importer = self.engine.importer(NAME)?;
        let (keys, mut published_at) = (writes.len(), start_ts);
        let mut mutations = writes.into_iter().map(|(key, write)| mutation(key, write)).peekable();
        while mutations.peek().is_some() {
            // One batch for all would be copied over and over as it grows.
            let part = mutations.by_ref().take(PART_KEYS).collect();
            let (batch, commit_ts) = one_phase(part, start_ts).commit_where_nothing_is();
            for op in batch.ops() {
                if let WriteOp::Put { cf, key, value } = op? {
                    importer.add(cf, key, value)?;
                }
            }
            published_at = commit_ts;
        }
        importer.finish()?;
        self.engine.ingest(NAME, &[range])?;

        self.newest.note_all(published_at);
        self.publish(keys, published_at, Vec::new());
        if let Some(recent) = &mut committer.recent {
            recent.note_all(published_at);
        }
        // If it cannot be removed now, the next opening does.
        let _ = self.engine.discard_import(NAME);
        Ok(None)
    }

    fn has_records(&self, range: KeyRange<'_>) -> Result<bool> {
        let view = self.engine.view();
        let mut there = view.cursor(Cf::Write, range)?;
        there.seek_to_first()?;
        Ok(there.key().is_some())
    }

    /// Removes what a crash has left of a load.
    ///
    /// # Errors
    /// Those of the engine.
    pub(crate) fn forget_load(&self) -> Result<()> {
        Ok(self.engine.discard_import(NAME)?)
    }
}
