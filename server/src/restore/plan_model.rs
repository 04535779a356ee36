//! Plans against a model with range deletions during backups, gaps and lost files. A plan that is accepted gives
//! exactly the keys of its moment, and the latest such moment is the one that the location reports as restorable.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_backup::log::Segment;
use nokv_backup::{DataFile, MemoryTarget, Part, Record, data_name};
use nokv_engine::KeyRange;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::restore::mapping::of_prefix;

const END: u64 = 30;

/// What happens at one timestamp. Keys 0 to 3 are one region, 4 to 7 another.
enum Event {
    Put(u8),
    /// Of this key and the next.
    DeleteRange(u8),
    /// A change that the log knows only as a break.
    Unlogged(u8),
}

/// The commit timestamp of each key as of `at`, for a reader at the time `now`.
fn read(events: &[Event], at: u64, now: u64) -> BTreeMap<u8, u64> {
    let mut keys = BTreeMap::new();
    for (event, ts) in events.iter().zip(1..=now) {
        match *event {
            Event::Put(key) | Event::Unlogged(key) => keys.extend((ts <= at).then_some((key, ts))),
            Event::DeleteRange(first) => keys.retain(|&key, _| key != first && key != first + 1),
        }
    }
    keys
}

async fn file(storage: &Storage, name: &str, puts: impl IntoIterator<Item = (u8, u64)>) -> FileInfo {
    let mut file = DataFile::default();
    puts.into_iter().for_each(|(key, ts)| file.push(&Record::put(vec![b'k', key], "", ts - 1, ts)));
    storage.write_data(name, file).await.unwrap()
}

async fn write_backup(storage: &Storage, events: &[Event], id: u64, random: &mut StdRng) {
    let (middle, mut parts) = (Key::encode(b"k\x04").into_encoded().to_vec(), Vec::new());
    for (region, start, end) in [(0, Vec::new(), middle.clone()), (1, middle, Vec::new())] {
        let now = id + random.random_range(0..8);
        let raises = |it: &Event| matches!(it, Event::DeleteRange(key) | Event::Unlogged(key) if key / 4 == region);
        let history = events.iter().zip(1..=now).filter(|it| raises(it.0)).map(|it| it.1).max().unwrap_or(0);
        let puts = read(events, id, now).into_iter().filter(|(key, _)| key / 4 == region);
        let file = Some(file(storage, &data_name(id, &region.to_string()), puts).await);
        parts.push(Part { start, end, history, replaces: true, file });
    }
    storage.write_manifest(&Manifest { timestamp: id, parts, ..Manifest::default() }).await.unwrap();
}

async fn write_log(storage: &Storage, events: &[Event], random: &mut StdRng) {
    storage.begin_log(0, 1, 0).await.unwrap();
    for from in (0..END).step_by(6) {
        let mut segment = Segment { from, to: from + 6, ..Segment::default() };
        let (mut puts, mut deletions) = (Vec::new(), Vec::new());
        for timestamp in from + 1..=segment.to {
            let after = from.max(timestamp.saturating_sub(random.random_range(1..3)));
            let of =
                |start, end| Break { start: vec![b'k', start].into(), end: vec![b'k', end].into(), after, timestamp };
            match events[timestamp as usize - 1] {
                Event::Put(key) => puts.push((key, timestamp)),
                Event::DeleteRange(key) => deletions.push(of(key, key + 2)),
                Event::Unlogged(key) => segment.breaks.push(of(key, key + 1)),
            }
        }
        segment.breaks.extend(deletions.clone());
        segment.files.push(file(storage, &log::data_name(0, 2, from), puts).await);
        let more = nokv_backup::log::Extension { deletions, ..Default::default() };
        storage.write_segment_with(0, 2, &segment, &more).await.unwrap();
    }
    storage.advance_log(0, 1, END).await.unwrap();
}

/// Carries out the tasks of a restore under another prefix.
async fn restore(storage: &Storage, to: u64) -> Result<(Plan, BTreeMap<u8, u64>)> {
    let (plan, mut keys) = (Plan::read(storage.clone(), 0, to).await?, BTreeMap::new());
    plan.check_log(b"")?;
    for Task { request, file, .. } in plan.tasks(&[of_prefix("k".into(), "r".into())]) {
        for Record { key, commit_ts, .. } in storage.read_data(&file).await? {
            let position = Key::encode(&[b'r', key[1]]).into_encoded();
            if request.ranges.iter().any(|it| KeyRange::new(&it.start, &it.end).contains(&position))
                && (request.after_ts + 1..=request.up_to_ts).contains(&commit_ts)
            {
                let newest = keys.entry(key[1]).or_default();
                *newest = commit_ts.max(*newest);
            }
        }
    }
    Ok((plan, keys))
}

#[tokio::test]
async fn every_accepted_plan_equals_the_model_and_the_latest_is_reported() {
    let (mut past_deletions, mut obstacles) = (0, 0);
    for seed in 0..200 {
        let (mut random, target) = (StdRng::seed_from_u64(seed), MemoryTarget::default());
        let storage = Storage::new(Arc::new(target.clone()), None);
        let events = Vec::from_iter((0..END + 4).map(|_| match random.random_range(0..30) {
            0 => Event::Unlogged(random.random_range(0..8)),
            1..5 => Event::DeleteRange([0, 1, 2, 4, 5, 6][random.random_range(0..6)]),
            _ => Event::Put(random.random_range(0..8)),
        }));
        write_log(&storage, &events, &mut random).await;
        for id in [1, 11, 22].map(|first| first + random.random_range(0..10)) {
            write_backup(&storage, &events, id, &mut random).await;
        }
        let names = target.names();
        for _ in 0..seed % 3 {
            let name = &names[random.random_range(0..names.len())];
            target.set_file(name, (!name.contains("/data/") && random.random()).then(|| "damaged".into()));
        }
        let (windows, mut latest) = (storage.windows(&storage.backups().await.unwrap()).await.unwrap(), (0, 0));
        for to in 0..END + 5 {
            let restored = restore(&storage, to).await;
            let is_listed = windows.iter().any(|window| (window.from..=window.to).contains(&to));
            let Ok((plan, keys)) = restored else {
                assert!(!is_listed || seed % 3 != 0, "seed {seed}: {to} is in {windows:?}");
                continue;
            };
            assert_eq!(keys, read(&events, plan.timestamp, plan.timestamp), "seed {seed}: to {to}");
            assert!(is_listed || to == 0 || to == plan.backup() || seed % 3 != 0, "seed {seed}: {to}, {windows:?}");
            past_deletions += usize::from(plan.skips_deleted_keys(&[of_prefix("k".into(), "r".into())]));
            assert!(!plan.skips_deleted_keys(&[of_prefix("r".into(), "k".into())]));
            latest = (plan.backup(), plan.timestamp);
        }
        let found = storage.restorable(0, &|_| false).await.unwrap();
        assert_eq!((found.backup, found.to), latest, "seed {seed}: {found:?}");
        assert_eq!(found.obstacle.is_empty(), restore(&storage, END_OF_LOG).await.is_ok(), "seed {seed}: {found:?}");
        assert_eq!(storage.restorable(1, &|_| false).await.unwrap().to, 0, "another cluster");
        obstacles += usize::from(!found.obstacle.is_empty());
    }
    assert!(past_deletions > 100 && (20..180).contains(&obstacles), "{past_deletions}, {obstacles}");
}
