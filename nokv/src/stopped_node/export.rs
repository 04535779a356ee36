//! The transactional keys of a stopped node as an export: the way to save the data of a directory that does not start.
//! A key whose lock the directory cannot resolve is exported with its last committed value.

use std::io::Write;

use bytes::Bytes;
use nokv_client::ScanRange;
use nokv_embedded::ExportWriter;
use nokv_percolator::Timestamp;

use super::{Seen, StoppedNode};

/// Rows that are read at a time; each may have 4 MiB.
const ROWS_PER_STEP: usize = 64;

impl StoppedNode {
    /// Writes the export. Returns the number of pairs, and that of the keys with unresolved locks.
    ///
    /// # Errors
    /// The reason, for a person.
    pub(crate) fn export(&self, writer: impl Write) -> Result<(u64, u64), String> {
        let mut export = ExportWriter::new(writer).map_err(|error| error.to_string())?;
        let mut pending = 0;
        for ScanRange { mut start, end } in ScanRange::new("", "").without_reserved() {
            loop {
                let rows =
                    self.scan((&start, &end), ROWS_PER_STEP, Timestamp::MAX).map_err(|error| error.to_string())?;
                for (key, seen) in &rows {
                    pending += u64::from(matches!(seen, Seen::Pending { .. }));
                    if let Seen::Decided(Some(value)) | Seen::Pending { before: Some(value), .. } = seen {
                        export.add(key, value).map_err(|error| error.to_string())?;
                    }
                }
                let Some((last, _)) = rows.last().filter(|_| rows.len() == ROWS_PER_STEP) else { break };
                start = Bytes::from([&last[..], &[0]].concat());
            }
        }
        Ok((export.finish().map_err(|error| error.to_string())?, pending))
    }

    /// True if the regions here hold every key of the cluster.
    pub(crate) fn has_all_keys(&self) -> bool {
        let are_adjacent = self.regions.is_sorted_by(|one, next| one.end_key == next.start_key);
        let (first, last) = (self.regions.first(), self.regions.last());
        are_adjacent
            && first.zip(last).is_some_and(|(first, last)| first.start_key.is_empty() && last.end_key.is_empty())
    }
}
