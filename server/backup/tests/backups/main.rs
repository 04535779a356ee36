//! Backups in memory and in directories: `content` against a model, `damage` to every file, `catalog`, `targets`,
//! `logs`, `owners`.
//! `testdata/` has a backup of each release, which must stay readable.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod catalog;
mod content;
mod damage;
mod logs;
mod owners;
#[cfg(feature = "targets")]
mod targets;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nokv_backup::log::{self, Break, Segment};
use nokv_backup::{
    DataFile, EncryptionKey, Manifest, MemoryTarget, Part, Record, RecordKind, Storage, Verified, data_name,
};

fn key(digit: &str) -> EncryptionKey {
    EncryptionKey::parse(&digit.repeat(64)).unwrap()
}

fn in_memory(key: Option<EncryptionKey>) -> (MemoryTarget, Storage) {
    let target = MemoryTarget::default();
    (target.clone(), Storage::new(Arc::new(target), key))
}

/// Writes a backup whose parts begin at the given bounds, and replace their range or not.
async fn write(storage: &Storage, (id, parent): (u64, u64), bounds: &[(Vec<u8>, bool)], records: &[Record]) {
    let mut manifest = Manifest { timestamp: id, parent, cluster_id: 7, scheduled: true, ..Manifest::default() };
    for (index, (start, replaces)) in bounds.iter().enumerate() {
        let end = bounds.get(index + 1).map(|(end, _)| end.clone()).unwrap_or_default();
        let mut file = DataFile::default();
        let is_inside = |at: Bytes| at[..] >= start[..] && nokv_backup::is_before_end(&at, &end);
        records.iter().filter(|record| is_inside(record.position())).for_each(|record| file.push(record));
        let file = match file.is_empty() {
            true => None,
            false => Some(storage.write_data(&data_name(id, &index.to_string()), file).await.unwrap()),
        };
        manifest.parts.push(Part { start: start.clone(), end, history: 0, replaces: *replaces, file });
    }
    storage.write_manifest(&manifest).await.unwrap();
}

/// The full backup 10 and the incremental backup 20.
async fn write_sample(storage: &Storage) {
    let bounds = |replaces| [(vec![], replaces), (b"m".to_vec(), replaces)];
    let full = [
        Record::put("a", "1", 1, 2),
        Record::raw("b", "raw"),
        Record::put("x", vec![7; 1000], 3, 4),
        Record::raw_v2("y", "expires", 99),
    ];
    write(storage, (10, 0), &bounds(true), &full).await;
    write(storage, (20, 10), &bounds(false), &[Record::delete("a", 11, 12), Record::put("z", "", 11, 12)]).await;
}

/// A log from 20 to 50 in three segments. Two of them name the first file; the last has a range deletion.
async fn write_sample_log(storage: &Storage) {
    let mut files = Vec::new();
    let first = [Record::put("a", "log", 24, 25), Record::delete("z", 31, 32)];
    for (number, records) in [(1, &first[..]), (2, &[Record::put("b", "", 41, 42)])] {
        let mut file = DataFile::default();
        records.iter().for_each(|record| file.push(record));
        files.push(storage.write_data(&log::data_name(7, 19, number), file).await.unwrap());
    }
    storage.begin_log(7, 18, 10).await.unwrap();
    let breaks = vec![Break { start: "x".into(), end: "y".into(), after: 45, timestamp: 47 }];
    for (from, file, breaks) in [(20, 0, vec![]), (30, 0, vec![]), (40, 1, breaks)] {
        let segment = Segment { from, to: from + 10, files: vec![files[file].clone()], breaks };
        storage.write_segment(7, 19, &segment).await.unwrap();
    }
    storage.advance_log(7, 18, 50).await.unwrap();
    // As pruning leaves it.
    storage.write("log/7/markers/floor-20", &[]).await.unwrap();
}

/// The records that a restore reads from the sample log.
async fn log_content(storage: &Storage) -> nokv_backup::Result<Vec<Record>> {
    let mut records = Vec::new();
    for file in storage.log_plan(7, 20, storage.log_end(7, 20).await?).await?.files {
        records.extend(storage.read_data(&file).await?);
    }
    Ok(records)
}

async fn verify_everything(storage: &Storage) -> Verified {
    let ids: Vec<_> = storage.backups().await.unwrap().iter().map(|entry| entry.id).collect();
    storage.verify_all(&ids, true, &mut |_| {}).await.unwrap()
}

/// The pairs that a restore of the backup `id` makes readable.
async fn content(storage: &Storage, id: u64) -> nokv_backup::Result<BTreeMap<(bool, Bytes), Record>> {
    let mut newest = BTreeMap::<_, Record>::new();
    for piece in storage.chain(id).await?.pieces() {
        for record in storage.read_data(&piece.file).await?.into_iter().filter(|record| piece.contains(record)) {
            let older = newest.insert((record.is_transactional(), record.key.clone()), record.clone());
            assert!(older.is_none_or(|older| older.commit_ts < record.commit_ts), "{record:?} is in two pieces");
        }
    }
    newest.retain(|_, record| record.kind != RecordKind::Delete);
    Ok(newest)
}
