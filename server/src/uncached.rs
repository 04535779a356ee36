//! A read view for backup and restore, which read every block once.
//! Its cursors do not fill the block cache, so the blocks that requests need stay there.

use bytes::Bytes;
use nokv_engine::{Cf, KeyRange, ReadView, Result, SummaryView};

#[derive(Debug)]
pub(crate) struct Uncached<V>(pub(crate) V);

impl<V: ReadView> ReadView for Uncached<V> {
    type Cursor<'a> = V::Cursor<'a>;

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(cf, key)
    }

    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<Self::Cursor<'_>> {
        self.0.walk(cf, range)
    }

    fn summaries(&self) -> Option<SummaryView<'_>> {
        self.0.summaries()
    }
}
