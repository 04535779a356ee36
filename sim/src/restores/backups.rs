//! A random history of keys, written as a full backup, an incremental one and a log; and what it says at a timestamp.
//! The log's files are shuffled and repeat records, so that deletions arrive before the puts that they hide.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_backup::log::{self, Segment};
use nokv_backup::{DataFile, FileInfo, Manifest, Part, Record, RecordKind, Result, Storage, data_name};
use nokv_engine::KeyRange;
use nokv_percolator::Key;

use crate::random::Random;

/// Timestamps of the full backup, the incremental one, and the end of the log; far below every safe point.
pub(super) const TIMESTAMPS: [u64; 3] = [100, 200, 300];
const CLUSTER: u64 = 7;

/// What the source cluster held.
#[derive(Debug)]
pub(super) struct History {
    /// By key and commit timestamp.
    commits: Vec<Record>,
    raw: Vec<Record>,
    /// The keys with this first byte were deleted by range right after the full backup.
    destroyed: u8,
}

/// Any of the keys that a history may have.
pub(super) fn any_key(random: &mut Random) -> Bytes {
    format!("{}{}{:02}", char::from(letter(random)), if random.chance(500) { "a" } else { "r" }, random.below(7)).into()
}

fn letter(random: &mut Random) -> u8 {
    random.pick(b"adhkpsw").copied().unwrap_or(b'a')
}

impl History {
    pub(super) fn new(random: &mut Random) -> Self {
        let mut commits = Vec::new();
        for commit_ts in (2..=TIMESTAMPS[2]).step_by(2) {
            for _ in 0..3 {
                let (key, value) = (any_key(random), commit_ts.to_string().repeat(random.index(150)));
                commits.push(match random.chance(300) {
                    true => Record::delete(key, commit_ts - 1, commit_ts),
                    false => Record::put(key, value, commit_ts - 1, commit_ts),
                });
            }
        }
        commits.sort_by_key(|record| (record.key.clone(), record.commit_ts));
        commits.dedup_by_key(|record| (record.key.clone(), record.commit_ts));
        let raw: BTreeMap<_, _> = (0..20).map(|number| (any_key(random), number.to_string())).collect();
        let raw = raw.into_iter().map(|(key, value)| Record::raw(key, value)).collect();
        Self { commits, raw, destroyed: letter(random) }
    }

    /// The newest record of each key.
    fn newest(&self, at: u64) -> impl Iterator<Item = &Record> {
        let [full, ..] = TIMESTAMPS;
        let is_gone = |it: &Record| at > full && it.commit_ts <= full && it.key.first() == Some(&self.destroyed);
        let visible = self.commits.iter().filter(|record| record.commit_ts <= at && !is_gone(record));
        visible.map(|record| (&record.key, record)).collect::<BTreeMap<_, _>>().into_values()
    }

    /// The transactional pairs at a timestamp.
    pub(super) fn pairs(&self, at: u64) -> BTreeMap<Bytes, Bytes> {
        let puts = self.newest(at).filter(|record| record.kind == RecordKind::Put);
        puts.map(|record| (record.key.clone(), record.value.clone())).collect()
    }

    pub(super) fn raw_pairs(&self) -> BTreeMap<Bytes, Bytes> {
        self.raw.iter().map(|record| (record.key.clone(), record.value.clone())).collect()
    }

    pub(super) async fn write(&self, storage: &Storage, random: &mut Random) -> Result<()> {
        let [full, incremental, end] = TIMESTAMPS;
        self.write_backup(storage, (0, full), random).await?;
        self.write_backup(storage, (full, incremental), random).await?;
        let mut files: Vec<Vec<&Record>> = vec![Vec::new(); 12];
        for record in self.commits.iter().filter(|record| record.commit_ts > incremental - 20) {
            for _ in 0..=random.index(2) {
                let number = random.index(files.len());
                files.get_mut(number).into_iter().for_each(|file| file.push(record));
            }
        }
        let mut segment = Segment { from: incremental - 20, to: end, ..Segment::default() };
        for (number, records) in (0..).zip(files) {
            segment.files.extend(write_file(storage, &log::data_name(CLUSTER, 1, number), records).await?);
        }
        storage.write_segment(CLUSTER, 1, &segment).await
    }

    async fn write_backup(
        &self,
        storage: &Storage,
        (parent, timestamp): (u64, u64),
        random: &mut Random,
    ) -> Result<()> {
        let encoded = |key: &[u8]| Key::encode(key).into_encoded().to_vec();
        // Some bounds are raw keys.
        let bound = |_| if random.chance(700) { encoded(&any_key(random)) } else { any_key(random).to_vec() };
        let mut bounds: Vec<_> = (0..8).map(bound).collect();
        let destroyed = [encoded(&[self.destroyed]), encoded(&[self.destroyed + 1])];
        bounds.extend(destroyed.iter().cloned().chain([Vec::new()]));
        bounds.sort();
        bounds.dedup();
        let mut manifest = Manifest { timestamp, parent, cluster_id: CLUSTER, ..Manifest::default() };
        for (number, start) in bounds.iter().enumerate() {
            let end = bounds.get(number + 1).cloned().unwrap_or_default();
            let replaces = parent == 0 || (&destroyed[0]..&destroyed[1]).contains(&start) || random.chance(100);
            let is_wanted = |it: &&Record| if replaces { it.kind == RecordKind::Put } else { it.commit_ts > parent };
            let records = self.newest(timestamp).filter(is_wanted).chain(self.raw.iter().filter(|_| parent == 0));
            let records = records.filter(|record| KeyRange::new(start, &end).contains(&record.position())).collect();
            let file = write_file(storage, &data_name(timestamp, &number.to_string()), records).await?;
            manifest.parts.push(Part { start: start.clone(), end, history: 0, replaces, file });
        }
        storage.write_manifest(&manifest).await
    }
}

async fn write_file(storage: &Storage, name: &str, records: Vec<&Record>) -> Result<Option<FileInfo>> {
    let mut file = DataFile::default();
    records.into_iter().for_each(|record| file.push(record));
    if file.is_empty() { Ok(None) } else { storage.write_data(name, file).await.map(Some) }
}
