//! A simulated crash: the machine stops, and unsynced writes survive or not, as the caller chooses. The survivors are
//! always a prefix of the order of writing, over all column families, raft log included; of deferred writes, only those
//! that were written out by then.

use std::sync::Arc;

use bytes::Bytes;

use super::engine::MemoryEngine;
use super::tables::Tables;
use crate::{ReadCache, WriteBatch, WriteOp, WriteOps};

/// Number of batches after which deferred writes come along with the next.
const BATCHES_WAITING_MAX: usize = 16;

impl MemoryEngine {
    /// Stops this incarnation and opens the next from what the disk holds: everything synced, and the first `keep`
    /// of the [`unsynced_batches`](MemoryEngine::unsynced_batches) (a greater `keep` keeps all). `0` is a power
    /// failure at its worst; `usize::MAX` is a killed process, whose operating system lives on and writes all out.
    ///
    /// What was kept counts as synced in the new incarnation. A failure that an injected fault caused is over; the
    /// rest of the fault plan stays. Every older handle answers [`Error::Closed`](crate::Error::Closed) from now on;
    /// views taken before stay readable.
    pub fn crash(&self, keep: usize) -> MemoryEngine {
        let mut disk = self.disk.write();
        let durable = what_reached_the_disk(disk.durable.clone(), disk.unsynced.iter().take(keep));
        disk.visible = durable.clone();
        disk.durable = durable;
        disk.unsynced.clear();
        disk.failed = None;
        disk.incarnation += 1;
        disk.cache = Arc::new(ReadCache::new(disk.cache_options, 0));
        MemoryEngine { disk: Arc::clone(&self.disk), incarnation: disk.incarnation, cache: Arc::clone(&disk.cache) }
    }
}

/// `tables` after the batches of the journal, without the deferred writes that were only in memory.
fn what_reached_the_disk<'j>(mut tables: Tables, journal: impl Iterator<Item = &'j Bytes>) -> Tables {
    let mut waiting = WriteBatch::new();
    for (number, encoded) in journal.enumerate() {
        let mut written = WriteBatch::new();
        let mut takes_all = (number + 1) % BATCHES_WAITING_MAX == 0;
        for op in WriteOps::new(encoded).flatten() {
            takes_all |= op.forces_write_back();
            let batch = if op.is_deferrable() { &mut waiting } else { &mut written };
            match op {
                WriteOp::Put { cf, key, value } => batch.put(cf, key, value),
                WriteOp::Delete { cf, key } => batch.delete(cf, key),
                WriteOp::DeleteRange { cf, start, end } => batch.delete_range(cf, start, end),
            }
        }
        if takes_all {
            written.append(&std::mem::take(&mut waiting));
        }
        tables = tables.after(written.as_slice()).expect("the journal holds only batches that were decoded before");
    }
    tables
}
