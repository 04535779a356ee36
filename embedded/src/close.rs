//! The end of writing: what was committed is brought to disk, and the directory learns how far its timestamps have got.
//! Without it the next opening would begin some seconds ahead of the clock, and many short runs would add up.

use nokv_engine::{Engine, WriteBatch};

use crate::store::Store;
use crate::{Error, Result};

impl<E: Engine> Store<E> {
    /// Ends writing. Once it has, there is nothing more to do.
    ///
    /// # Errors
    /// Those of the engine: then the last buffered commits may not be on disk.
    pub(crate) fn close(&self) -> Result<()> {
        let mut committer = self.committer.lock();
        if committer.refusal.is_some() {
            return Ok(());
        }
        committer.refusal = Some(Error::Closed);
        let mut batch = WriteBatch::new();
        let judged_ms = self.spaces.judged_ms();
        if self.published() > self.opened_at || judged_ms >= committer.times.record.bound_ms {
            committer.times.record.bound_ms = self.published().physical_ms().max(judged_ms) + 1;
            self.put_record(&committer.times.record, &mut batch);
        }
        Ok(self.engine.write(&batch, true)?)
    }
}
