//! Reads a region out of a view in chunks. Between two chunks it remembers only where it was, so that a slow receiver
//! holds no iterator.

use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView, Result, WriteBatch};
use nokv_proto::metapb::Region;
use nokv_transport::SnapshotSource;

use super::SnapshotContent;
use super::chunk::{self, Counting};

/// A region's data in a view.
pub(super) struct ViewContent<V> {
    shared: Arc<(V, Region)>,
}

impl<V: ReadView> ViewContent<V> {
    pub(super) fn new(view: V, region: Region) -> Self {
        Self { shared: Arc::new((view, region)) }
    }

    pub(super) fn region(&self) -> &Region {
        &self.shared.1
    }
}

impl<V: ReadView> SnapshotContent for ViewContent<V> {
    fn open(&self, chunk_bytes: usize) -> Box<dyn SnapshotSource> {
        Box::new(ViewSource::new(self.shared.clone(), chunk_bytes))
    }
}

/// A reading.
struct ViewSource<V> {
    shared: Arc<(V, Region)>,
    chunk_bytes: usize,
    /// Column family (as its place in `Cf::DATA`) and first key not read yet; `None` = all is read.
    at: Option<(usize, Vec<u8>)>,
    ended: bool,
    counting: Counting,
}

impl<V: ReadView> ViewSource<V> {
    fn new(shared: Arc<(V, Region)>, chunk_bytes: usize) -> Self {
        let at = Some((0, shared.1.start_key.to_vec()));
        Self { shared, chunk_bytes, at, ended: false, counting: Counting::default() }
    }

    /// The next batch, empty at the end.
    fn read(&mut self) -> Result<(WriteBatch, u64)> {
        let (mut batch, mut records) = (WriteBatch::new(), 0);
        let (view, region) = self.shared.as_ref();
        while let Some((number, start)) = self.at.take() {
            let Some(cf) = Cf::DATA.get(number).copied() else { break };
            let mut cursor = view.walk(cf, KeyRange::new(&start, &region.end_key))?;
            cursor.seek_to_first()?;
            while let (Some(key), Some(value)) = (cursor.key(), cursor.value()) {
                if batch.encoded_bytes() >= self.chunk_bytes {
                    self.at = Some((number, key.to_vec()));
                    return Ok((batch, records));
                }
                batch.put(cf, key, value);
                records += 1;
                cursor.next()?;
            }
            self.at = Some((number + 1, region.start_key.to_vec()));
        }
        Ok((batch, records))
    }
}

impl<V: ReadView> SnapshotSource for ViewSource<V> {
    fn next_chunk(&mut self) -> std::result::Result<Option<Bytes>, String> {
        if self.ended {
            return Ok(None);
        }
        let (batch, records) = self.read().map_err(|error| error.to_string())?;
        if batch.is_empty() {
            self.ended = true;
            return Ok(Some(chunk::end(self.counting.totals())));
        }
        self.counting.add(batch.as_slice(), records);
        Ok(Some(chunk::data(batch.as_slice())))
    }

    fn rewind(&mut self) -> bool {
        *self = Self::new(self.shared.clone(), self.chunk_bytes);
        true
    }
}

impl<V> std::fmt::Debug for ViewSource<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ViewSource").field("region", &self.shared.1.id).field("at", &self.at).finish_non_exhaustive()
    }
}
