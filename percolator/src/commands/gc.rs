//! Garbage collection in steps: each reads a bounded number of records and removes a bounded amount of the obsolete
//! ones. The position of the next step is a value, so that nothing is held in between.

use nokv_engine::failpoint::{self, GC_DELETION_FIRST};
use nokv_engine::{Cf, KeyRange, ReadView, SkippingCursor, Wanted, WriteBatch};

use super::gc_gaps::GcGaps;
use crate::garbage::{Judge, Verdict};
use crate::{Error, Key, Outcome, Result, Timestamp, WriteKind, WriteRecord};

/// One step of garbage collection.
///
/// The batch removes the records that [`Judge`] selects, and with each put its value in `Cf::Default`. It needs no
/// latches: no command decides by records below the safe point, so none can be wrong by their removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcCommand<'a> {
    /// Range in encoded keys: the region.
    pub range: KeyRange<'a>,
    /// The safe point: nobody reads or starts below it, and no lock of a transaction from below it is left.
    pub safe_point: Timestamp,
    /// Position at which the last step stopped.
    pub position: GcPosition,
    /// Maximum number of records to read.
    pub records_max: usize,
    /// Size of the batch at which the step ends.
    pub batch_bytes_max: usize,
}

/// Position of a garbage collection in the region; the default is its beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GcPosition(Option<Stand>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Stand {
    /// Engine key of the first unread record.
    next: Vec<u8>,
    /// The key before it, if its older records may follow.
    key: Option<KeyStand>,
}

/// A key whose records are being read.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyStand {
    encoded: Vec<u8>,
    judge: Judge,
    /// Its deletion, which is removed after all older records.
    last: Option<Timestamp>,
}

/// Result of a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GcReply {
    /// Position of the next step; `None` = the end of the range was reached.
    pub next: Option<GcPosition>,
    /// Records read.
    pub seen: u64,
    /// Records removed.
    pub removed: u64,
    /// Highest safe point at which the keys of this step have no garbage, as long as none of them is written.
    pub quiet_up_to: Timestamp,
}

impl GcCommand<'_> {
    /// Reads records, and decides.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<GcReply>> {
        self.step(view, SkippingCursor::without_summaries(view, self.unread())?, Timestamp::MAX)
    }

    /// As [`GcCommand::execute`], but skips the ranges whose summaries show no garbage. The reply says nothing about
    /// later safe points.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_skipping<V: ReadView>(&self, view: &V) -> Result<Outcome<GcReply>> {
        self.step(view, SkippingCursor::open(view, self.unread(), Wanted::Garbage(self.safe_point.0))?, self.safe_point)
    }

    /// As [`GcCommand::execute_skipping`], but also skips the ranges whose garbage is too little to be worth reading.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_lazily<V: ReadView>(&self, view: &V) -> Result<Outcome<GcReply>> {
        let cursor = SkippingCursor::open(view, self.unread(), Wanted::MuchGarbage(self.safe_point.0))?;
        self.step(view, cursor, Timestamp::ZERO)
    }

    fn unread(&self) -> KeyRange<'_> {
        let next = self.position.0.as_ref().map(|stand| stand.next.as_slice());
        KeyRange::new(next.unwrap_or_default().max(self.range.start), self.range.end)
    }

    fn step<V: ReadView>(
        &self,
        view: &V,
        mut cursor: SkippingCursor<'_, V>,
        quiet_up_to: Timestamp,
    ) -> Result<Outcome<GcReply>> {
        let mut turn = Turn {
            safe_point: self.safe_point,
            key: self.position.0.as_ref().and_then(|stand| stand.key.clone()),
            batch: WriteBatch::new(),
            reply: GcReply { quiet_up_to, ..GcReply::default() },
            gaps: GcGaps::new(view.cache()),
        };
        while let Some((key, record)) = cursor.item() {
            let is_full = turn.batch.encoded_bytes() >= self.batch_bytes_max;
            if is_full || turn.reply.seen >= self.records_max as u64 {
                let stand = Stand { next: key.to_vec(), key: turn.take_key() };
                turn.reply.next = Some(GcPosition(Some(stand)));
                return Ok(Outcome { batch: turn.batch, reply: turn.reply });
            }
            turn.record(key, record)?;
            cursor.advance()?;
        }
        turn.leave_key();
        Ok(Outcome { batch: turn.batch, reply: turn.reply })
    }
}

struct Turn<'v> {
    safe_point: Timestamp,
    key: Option<KeyStand>,
    batch: WriteBatch,
    reply: GcReply,
    gaps: GcGaps<'v>,
}

impl Turn<'_> {
    fn record(&mut self, versioned: &[u8], record: &[u8]) -> Result<()> {
        let (encoded, at) = Key::split_ts(versioned)?;
        let record = WriteRecord::decode(record)?;
        self.reply.seen += 1;
        if self.key.as_ref().is_none_or(|key| key.encoded != encoded) {
            self.leave_key();
        }
        self.gaps.pass(at, at <= self.safe_point && matches!(record.kind, WriteKind::Put | WriteKind::Delete));
        let judge = Judge::new(self.safe_point);
        let key = self.key.get_or_insert_with(|| KeyStand { encoded: encoded.to_vec(), judge, last: None });
        match key.judge.judge(at, record.kind) {
            Verdict::Keep => {}
            Verdict::RemoveLast if failpoint::is_on(GC_DELETION_FIRST) => {
                self.remove(versioned);
            }
            Verdict::RemoveLast => {
                if key.last.replace(at).is_some() {
                    return Err(Error::Corrupt { what: "garbage: two deletions hide the same records" });
                }
            }
            Verdict::Remove => {
                if record.kind == WriteKind::Put && record.short_value.is_none() {
                    let value = Key::from_encoded(encoded.to_vec()).append_ts(record.start_ts);
                    self.batch.delete(Cf::Default, &value);
                }
                self.remove(versioned);
            }
        }
        Ok(())
    }

    /// Ends this step's work on the current key.
    fn take_key(&mut self) -> Option<KeyStand> {
        self.key.take().inspect(|key| self.gaps.leave_key(&key.encoded))
    }

    /// Ends the current key: all its records have been read.
    fn leave_key(&mut self) {
        let Some(key) = self.take_key() else { return };
        if let Some(at) = key.last {
            self.remove(&Key::from_encoded(key.encoded).append_ts(at));
        }
        self.reply.quiet_up_to = self.reply.quiet_up_to.min(key.judge.quiet_up_to());
    }

    fn remove(&mut self, versioned: &[u8]) {
        self.batch.delete(Cf::Write, versioned);
        self.reply.removed += 1;
    }
}
