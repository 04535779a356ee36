//! A read view of the in-memory engine: the persistent maps as they were, shared and never changed.
//! A view asked of a dead handle answers every read with [`Error::Closed`].

use std::sync::Arc;

use bytes::Bytes;

use super::cursor::MemoryCursor;
use super::tables::Tables;
use crate::read_cache::WriteBounds;
use crate::{CacheView, Cf, Error, KeyRange, ReadCache, ReadView, Result};

/// Read view of a [`MemoryEngine`](crate::MemoryEngine).
#[derive(Clone, Debug)]
pub struct MemoryView {
    /// `None`: the handle was dead when the view was taken.
    tables: Option<Tables>,
    /// The read cache, and the moment of the tables.
    cache: Option<(Arc<ReadCache>, WriteBounds)>,
}

impl MemoryView {
    pub(super) fn new(tables: Option<Tables>) -> Self {
        Self { tables, cache: None }
    }

    /// A view of `tables`, which have all that `cache` has applied.
    pub(super) fn cached(tables: Tables, cache: &Arc<ReadCache>) -> Self {
        Self { tables: Some(tables), cache: Some((Arc::clone(cache), cache.around(|| ()).1)) }
    }

    fn tables(&self) -> Result<&Tables> {
        self.tables.as_ref().ok_or(Error::Closed)
    }
}

impl ReadView for MemoryView {
    type Cursor<'a> = MemoryCursor<'a>;

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        crate::steps::count();
        Ok(self.tables()?.table(cf).get(key).cloned())
    }

    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<MemoryCursor<'_>> {
        Ok(MemoryCursor::new(self.tables()?.table(cf), range))
    }

    fn cache(&self) -> Option<CacheView<'_>> {
        self.cache.as_ref().map(|(cache, moment)| cache.view(*moment))
    }
}
