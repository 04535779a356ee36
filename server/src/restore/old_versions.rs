//! The values of deleted keys in the target of a restore.
//! Clearing the target removes them, and they may be the only copy.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView};
use nokv_percolator::{Key, Result, WriteKind, WriteRecord};
use nokv_proto::nokvpb::OldVersions;
use nokv_spaces::Sweeper;

/// A read lets other tasks run after so many records.
const STEP_RECORDS: usize = 4_096;

/// Adds `other` to `total`.
pub(super) fn add(total: &mut OldVersions, other: OldVersions) {
    total.count += other.count;
    total.snapshot = total.snapshot.max(other.snapshot);
    total.incomplete |= other.incomplete;
}

/// The old versions in `range`, and the user key of one. `snapshots` are ascending.
pub(super) async fn count(
    view: &impl ReadView,
    range: KeyRange<'_>,
    snapshots: &[u64],
) -> Result<(OldVersions, Option<Bytes>)> {
    let mut walk = Walk::default();
    let mut next = Some(range.start.to_vec());
    while let Some(start) = next {
        next = walk.step(view, KeyRange::new(&start, range.end), snapshots)?;
        tokio::task::yield_now().await;
    }
    Ok((walk.found, walk.example))
}

/// A pass over commit records, which are ordered by key, newest first.
#[derive(Default)]
struct Walk {
    found: OldVersions,
    example: Option<Bytes>,
    /// The current key, encoded.
    key: Vec<u8>,
    is_deleted: bool,
    /// The commit timestamp of its previous record.
    replaced_at: u64,
}

impl Walk {
    /// Returns where to go on.
    fn step(&mut self, view: &impl ReadView, range: KeyRange<'_>, snapshots: &[u64]) -> Result<Option<Vec<u8>>> {
        let (mut cursor, of_sweeper) = (view.cursor(Cf::Write, range)?, Sweeper::lease_key());
        cursor.seek_to_first()?;
        for _ in 0..STEP_RECORDS {
            let Some((versioned, record)) = cursor.item() else { break };
            let ((key, commit_ts), kind) = (Key::split_ts(versioned)?, WriteRecord::decode(record)?.kind);
            if matches!(kind, WriteKind::Put | WriteKind::Delete) {
                if key != self.key {
                    key.clone_into(&mut self.key);
                    self.is_deleted = kind == WriteKind::Delete && !Key::decode_encoded(key)?.starts_with(&of_sweeper);
                }
                if self.is_deleted && kind == WriteKind::Put {
                    let first = snapshots.get(snapshots.partition_point(|&it| it < commit_ts.0));
                    let snapshot = first.copied().filter(|&it| it < self.replaced_at).unwrap_or(0);
                    add(&mut self.found, OldVersions { count: 1, snapshot, incomplete: false });
                    if self.example.is_none() {
                        self.example = Some(Key::decode_encoded(key)?.into());
                    }
                }
                self.replaced_at = commit_ts.0;
            }
            cursor.next()?;
        }
        Ok(cursor.item().map(|(versioned, _)| versioned.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use nokv_backup::Record;
    use nokv_engine::{Engine as _, MemoryEngine, WriteBatch};

    use super::*;

    #[tokio::test]
    async fn a_snapshot_reads_a_version_from_its_commit_until_it_is_replaced() {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        let puts = [10].into_iter().chain(30..5_030).map(|ts| Record::put("a", "", ts - 1, ts));
        let others = [Record::delete("a", 19, 20), Record::delete("a", 5_999, 6_000), Record::delete("b", 1, 2)];
        puts.chain(others).for_each(|it| crate::restore::records::put(&it, &it.position(), &mut batch));
        engine.write(&batch, false).unwrap();
        for (snapshots, read) in [(&[9, 20, 29, 6_000][..], 0), (&[9, 10], 10), (&[19, 20], 19), (&[5_999], 5_999)] {
            let (found, key) = count(&engine.view(), KeyRange::new(b"", b""), snapshots).await.unwrap();
            assert_eq!((found.count, found.snapshot, key), (5_001, read, Some("a".into())));
        }
    }
}
