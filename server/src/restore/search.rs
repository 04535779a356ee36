//! What the coordinator reads of a plan's data files before a restore begins: names, whether there is any key to
//! restore, and whether the files are intact. A search begins with the newest file, and ends as soon as the rest
//! cannot change its answer. A file that had no key with some prefix is not downloaded for that prefix again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use nokv_backup::{FileInfo, Record, RecordKind};
use nokv_engine::KeyRange;
use nokv_percolator::Key;
use nokv_proto::nokvpb::RestoreMapping;
use parking_lot::Mutex;

use super::mapping::{of_prefix, restored_key};
use super::plan::Task;
use super::{Plan, RestoreError, Result, refused};

/// Files that are downloaded at a time.
const FILES_AT_ONCE: usize = 4;
/// Keys that a search has in memory. If all of them are deleted, it reads the files again for the next ones.
const KEYS_MAX: usize = if cfg!(test) { 2 } else { 1 << 19 };
/// The size of an outline.
const PREFIXES_MAX: usize = if cfg!(test) { 3 } else { 64 };
const PREFIX_BYTES_MAX: usize = 32;

/// For each file that was read, a few prefixes that cover its keys.
pub(super) type Outlines = Mutex<BTreeMap<String, Vec<Vec<u8>>>>;

fn outline(records: &[Record]) -> Vec<Vec<u8>> {
    let (mut prefixes, mut bytes) = (BTreeSet::<&[u8]>::new(), PREFIX_BYTES_MAX);
    for Record { key, .. } in records {
        prefixes.insert(key.get(..bytes).unwrap_or(key));
        while prefixes.len() > PREFIXES_MAX {
            bytes -= 1;
            prefixes = prefixes.into_iter().map(|it| it.get(..bytes).unwrap_or(it)).collect();
        }
    }
    prefixes.into_iter().map(<[u8]>::to_vec).collect()
}

impl Task {
    /// Those of its file's `records` that it writes, with their new keys.
    fn select(&self, records: Vec<Record>) -> Vec<Record> {
        let request = &self.request;
        let select = |record: Record| {
            let record = Record { key: restored_key(request.mapping.as_ref()?, &record)?, ..record };
            let is_due = (request.after_ts + 1..=request.up_to_ts).contains(&record.commit_ts);
            let position = record.position();
            let is_inside = request.ranges.iter().any(|it| KeyRange::new(&it.start, &it.end).contains(&position));
            (is_inside && (is_due || !record.is_transactional())).then_some(record)
        };
        records.into_iter().filter_map(select).collect()
    }
}

impl Plan {
    /// False if `task` is known to write nothing.
    pub(super) fn may_write(&self, task: &Task) -> bool {
        let outlines = self.outlines.lock();
        let (Some(prefixes), Some(mapping)) = (outlines.get(&task.file.name), &task.request.mapping) else {
            return true;
        };
        prefixes.iter().any(|it| it.starts_with(&mapping.from) || mapping.from.starts_with(it))
    }

    /// The value of a transactional key in the restored state.
    pub(crate) async fn get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        self.check_log(key)?;
        let (mut files, mut newest) = (self.read_files(&[of_prefix(key.clone(), key.clone())], |_| true), None);
        while let Some((records, unread)) = files.try_next().await? {
            newest = records.into_iter().filter(|it| it.key == key).chain(newest).max_by_key(|it| it.commit_ts);
            if newest.as_ref().is_some_and(|it| it.commit_ts >= unread) {
                break;
            }
        }
        Ok(newest.filter(|record| record.kind == RecordKind::Put).map(|record| record.value))
    }

    /// True if the restored state has a key under `mappings`.
    pub(super) async fn has_key(&self, mappings: &[RestoreMapping]) -> Result<bool> {
        let mut next = Some(Vec::new());
        while let Some(start) = next.take() {
            // For the keys from `start` up to `next`: the newest commit timestamp, and whether it has a value.
            let mut keys = BTreeMap::<Vec<u8>, (u64, bool)>::new();
            let mut files = self.read_files(mappings, |it| it.records > it.txn.pairs.saturating_add(it.raw.pairs));
            while let Some((records, unread)) = files.try_next().await? {
                if records.iter().any(|record| !record.is_transactional()) {
                    return Ok(true);
                }
                for Record { key, commit_ts, kind, .. } in records {
                    if key >= start && next.as_ref().is_none_or(|next| key < *next) {
                        let newest = keys.entry(key.to_vec()).or_default();
                        *newest = (commit_ts, kind == RecordKind::Put).max(*newest);
                    }
                    if keys.len() > KEYS_MAX {
                        next = keys.pop_last().map(|(key, _)| key);
                    }
                }
                if keys.values().any(|&(commit_ts, has_value)| has_value && commit_ts >= unread) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Reads and verifies every file that is needed for `mappings`.
    pub(super) async fn verify(&self, mappings: &[RestoreMapping]) -> Result<()> {
        let mut files = self.read_files(mappings, |_| false);
        while files.try_next().await?.is_some() {}
        Ok(())
    }

    /// What each task writes, with the newest commit timestamp in the remaining files for which `matters` is true.
    fn read_files(
        &self,
        mappings: &[RestoreMapping],
        matters: fn(&FileInfo) -> bool,
    ) -> BoxStream<'_, Result<(Vec<Record>, u64)>> {
        let mut tasks = self.tasks(mappings);
        tasks.retain(|task| self.may_write(task));
        tasks.sort_by_key(|task| Reverse(task.file.commit_ts_max));
        let (mut reads, mut unread) = (Vec::new(), 0);
        for task in tasks.into_iter().rev() {
            let behind = unread;
            if matters(&task.file) {
                unread = task.file.commit_ts_max;
            }
            reads.push(async move { self.read_file(task).await.map(|records| (records, behind)) });
        }
        // Most searches end with their first file.
        let first = stream::iter(reads.pop()).buffered(1);
        first.chain(stream::iter(reads.into_iter().rev()).buffered(FILES_AT_ONCE)).boxed()
    }

    async fn read_file(&self, task: Task) -> Result<Vec<Record>> {
        let (name, key) = (task.file.name.clone(), self.storage.key.clone());
        let content = self.storage.target.get(&name).await?;
        let decode = move || task.file.decode(&content, key.as_ref()).map(|all| (outline(&all), task.select(all)));
        let decoded = crate::blocking::run(decode).await;
        let (outline, records) = decoded.map_err(|error| RestoreError::Unavailable(error.to_string()))??;
        if records.iter().any(|record| record.key.len() > Key::USER_KEY_BYTES_MAX) {
            return refused(format!("a key in backup file {name} is too long under the new prefix"));
        }
        self.outlines.lock().insert(name, outline);
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_backup::log::{self, Segment};
    use nokv_backup::{DataFile, Manifest, MemoryTarget, Part, Storage};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[tokio::test]
    async fn searches_agree_with_a_model_in_whatever_order_the_log_has_its_commits() {
        let key = |number: u8| Bytes::from(vec![number / 4, number % 4]);
        let (mut empty, mut skipped) = (0, 0);
        for seed in 0..40 {
            let (mut random, mut model) = (StdRng::seed_from_u64(seed), BTreeMap::new());
            let (mut files, to) = (vec![DataFile::default(); 8], random.random_range(2..40));
            for ts in 2..40 {
                let (key, value) = (key(random.random_range(0..12)), random.random_bool(0.3).then(|| ts.to_string()));
                files[random.random_range(0..8)].push(&match value.clone() {
                    Some(value) => Record::put(key.clone(), value, ts - 1, ts),
                    None => Record::delete(key.clone(), ts - 1, ts),
                });
                model.extend((ts <= to).then_some((key, value.map(Bytes::from))));
            }
            let storage = Storage::new(Arc::new(MemoryTarget::default()), None);
            let parts = vec![Part { replaces: true, ..Part::default() }];
            storage.write_manifest(&Manifest { timestamp: 1, parts, ..Manifest::default() }).await.unwrap();
            let mut segment = Segment { from: 1, to: 40, ..Segment::default() };
            for (file, number) in files.into_iter().zip(0..) {
                segment.files.push(storage.write_data(&log::data_name(0, 1, number), file).await.unwrap());
            }
            storage.write_segment(0, 1, &segment).await.unwrap();

            let plan = Plan::read(storage, 0, to).await.unwrap();
            for prefix in 0..3 {
                let mappings = [of_prefix(vec![prefix].into(), "new".into())];
                let has_key = model.iter().any(|(key, value)| key[0] == prefix && value.is_some());
                assert_eq!(plan.has_key(&mappings).await, Ok(has_key), "seed {seed}");
                empty += usize::from(!has_key);
                for task in plan.tasks(&mappings).into_iter().filter(|task| !plan.may_write(task)) {
                    assert_eq!(plan.read_file(task).await, Ok(Vec::new()), "seed {seed}");
                    skipped += 1;
                }
            }
            for key in (0..12).map(key) {
                assert_eq!(plan.get(&key).await, Ok(model.get(&key).cloned().flatten()), "seed {seed}");
            }
        }
        assert!((20..100).contains(&empty) && skipped > 20, "{empty}, {skipped}");
    }
}
