//! A backup's records as the engine's, and what a restore reads from a view.
//! These reads ignore the safe point: no garbage is collected under the marks.

use bytes::Bytes;
use nokv_backup::{Checksum, Record, RecordKind};
use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView, WriteBatch};
use nokv_percolator::{Key, ReadPoint, Result, SHORT_VALUE_BYTES_MAX, Scan, Timestamp, WriteKind, WriteRecord};
use nokv_proto::nokvpb::RestoreMapping;
use nokv_spaces::Sweeper;

use crate::executor::{RawValue, delete_all};

/// A read lets other tasks run after so many bytes.
const STEP_BYTES: usize = 256 << 10;

/// Adds `record`, which lies at `position`, to `batch`.
pub(super) fn put(record: &Record, position: &Bytes, batch: &mut WriteBatch) {
    let (key, start_ts) = (Key::from_encoded(position.clone()), Timestamp(record.start_ts));
    let (kind, short_value) = match record.kind {
        RecordKind::Raw => return batch.put(Cf::Raw, position, &record.value),
        RecordKind::RawV2 => {
            let value = RawValue { value: &record.value, expires_at_ms: record.expires_at_ms };
            return batch.put(Cf::RawV2, position, &value.encode());
        }
        RecordKind::Delete => (WriteKind::Delete, None),
        RecordKind::Put if record.value.len() <= SHORT_VALUE_BYTES_MAX => (WriteKind::Put, Some(&record.value[..])),
        RecordKind::Put => {
            batch.put(Cf::Default, &key.append_ts(start_ts), &record.value);
            (WriteKind::Put, None)
        }
    };
    let commit = WriteRecord::commit(kind, start_ts, short_value);
    batch.put(Cf::Write, &key.append_ts(Timestamp(record.commit_ts)), &commit.encode());
}

/// The deletions of the raw keys in `range`.
pub(super) fn clear_raw(view: &impl ReadView, mapping: &RestoreMapping, range: KeyRange<'_>) -> Result<WriteBatch> {
    let mut batch = WriteBatch::new();
    raw_families(mapping).try_for_each(|cf| delete_all(view, cf, range, &mut batch))?;
    Ok(batch)
}

/// A user key in `range` that has a value or a lock. The expiry runner's records, which every cluster has, are ignored.
pub(super) async fn any_key(
    view: &impl ReadView,
    mapping: &RestoreMapping,
    range: KeyRange<'_>,
) -> Result<Option<Bytes>> {
    let (mut found, of_sweeper) = (None, Sweeper::lease_key());
    each_pair(view, mapping, range, Timestamp(u64::MAX - 1), |key, _| {
        found = (!key.starts_with(&of_sweeper)).then(|| Bytes::copy_from_slice(key));
        found.is_none()
    })
    .await?;
    Ok(found)
}

/// The checksum of the pairs in `range` as of `version`.
pub(super) async fn checksum(
    view: &impl ReadView,
    mapping: &RestoreMapping,
    range: KeyRange<'_>,
    version: Timestamp,
) -> Result<Checksum> {
    let mut checksum = Checksum::default();
    each_pair(view, mapping, range, version, |key, value| {
        checksum.add(key, value);
        true
    })
    .await?;
    Ok(checksum)
}

/// Calls `visit` with each user key and its value until it returns false. A locked key has an empty value.
async fn each_pair(
    view: &impl ReadView,
    mapping: &RestoreMapping,
    range: KeyRange<'_>,
    version: Timestamp,
    mut visit: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<()> {
    let mut next = mapping.txn.then(|| Bytes::copy_from_slice(range.start));
    while let Some(start) = next {
        let (range, read) = (KeyRange::new(&start, range.end), ReadPoint::snapshot(version));
        let scan = Scan { range, read, limit: usize::MAX, bytes_max: STEP_BYTES, key_only: false, reverse: false };
        let reply = scan.execute(view)?;
        if !reply.pairs.iter().all(|pair| visit(&pair.key, pair.result.as_ref().map_or(&[], |found| &found.value))) {
            return Ok(());
        }
        next = reply.resume_at.map(Key::into_encoded);
        tokio::task::yield_now().await;
    }
    for cf in raw_families(mapping) {
        let mut cursor = view.cursor(cf, range)?;
        cursor.seek_to_first()?;
        while let Some((key, value)) = cursor.item() {
            let goes_on = match cf {
                Cf::RawV2 => visit(&Key::decode_encoded(key)?, RawValue::decode(value)?.value),
                _ => visit(key, value),
            };
            if !goes_on {
                return Ok(());
            }
            cursor.next()?;
        }
    }
    Ok(())
}

fn raw_families(mapping: &RestoreMapping) -> impl Iterator<Item = Cf> + use<> {
    [mapping.raw.then_some(Cf::Raw), mapping.raw_v2.then_some(Cf::RawV2)].into_iter().flatten()
}
