//! Logs against a model: whatever is deleted, each moment after a kept backup can be restored as before, and the
//! windows are exactly the moments that can. A lost segment is reported, and does not make pruning delete more.

use std::collections::{BTreeMap, BTreeSet};

use nokv_backup::log::{Break, Extension, Segment, data_name};
use nokv_backup::{DataFile, Manifest, Part, Record, Run, StoppedLog, Storage};

use crate::{in_memory, verify_everything, write, write_sample, write_sample_log};

const END: u64 = 60;

/// Writes a log as the real writer does: files hold commits above their segment, uploads fail, and a new run resumes
/// from an earlier checkpoint or after a pause.
async fn write_log(storage: &Storage, random: &mut fastrand::Rng) {
    let (mut run, mut number, mut read) = (1, 0, 3);
    let mut segment = Segment { from: read, ..Segment::default() };
    let mut task = run;
    storage.begin_log(7, task, read).await.unwrap();
    while segment.from < END {
        segment.to = segment.from + random.u64(1..6);
        let (mut file, ahead) = (DataFile::default(), read.max(segment.to + random.u64(0..4)));
        (read + 1..=ahead).for_each(|ts| file.push(&Record::put("k", "", ts - 1, ts)));
        for is_named in [false, true].into_iter().skip(random.usize(0..8).min(1)).filter(|_| !file.is_empty()) {
            number += 1;
            let written = storage.write_data(&data_name(7, run, number), file.clone()).await.unwrap();
            segment.files.extend(is_named.then_some(written));
        }
        if random.u8(0..10) == 0 {
            segment.breaks.push(Break { after: segment.from, timestamp: segment.to, ..Break::default() });
        }
        storage.write_segment(7, run, &segment).await.unwrap();
        storage.advance_log(7, task, segment.to).await.unwrap();
        let Segment { from, to, mut files, .. } = segment;
        files.retain(|file| file.commit_ts_max > to);
        (segment, read) = (Segment { from: to, files, ..Segment::default() }, ahead);
        if random.u8(0..5) == 0 {
            (run, read) = (run + 1, [from, to, to + 2][random.usize(0..3)]);
            segment = Segment { from: read, ..Segment::default() };
            if read > to || random.bool() {
                task = run;
                storage.begin_log(7, task, read).await.unwrap();
            }
        }
    }
}

/// The moments that can be restored from each backup, after checking that their files have every commit.
async fn restorable(storage: &Storage) -> BTreeMap<u64, BTreeSet<u64>> {
    let mut moments = BTreeMap::<_, BTreeSet<_>>::new();
    for id in storage.backups().await.unwrap().iter().map(|entry| entry.id) {
        let moments = moments.entry(id).or_default();
        for to in (id + 1..END + 6).step_by(2) {
            let Some(plan) = storage.log_plan(7, id, to).await.ok().filter(|it| it.breaks.is_empty()) else { break };
            let mut commits = BTreeSet::new();
            for file in &plan.files {
                commits.extend(storage.read_data(file).await.unwrap().iter().map(|record| record.commit_ts));
            }
            assert!((id + 1..=to).all(|ts| commits.contains(&ts)), "from {id} to {to}: {commits:?}");
            moments.insert(to);
        }
    }
    moments
}

#[tokio::test]
async fn pruning_keeps_every_moment_of_the_kept_backups_and_nothing_before_them() {
    let mut windows_seen = 0;
    for seed in 0..40 {
        let ((target, storage), mut random) = (in_memory(None), fastrand::Rng::with_seed(seed));
        write_log(&storage, &mut random).await;
        for id in [1].into_iter().chain((0..4).map(|_| random.u64(3..END))) {
            write(&storage, (id, 0), &[(vec![], true)], &[]).await;
        }
        let mut expected = restorable(&storage).await;
        for window in storage.windows(&storage.backups().await.unwrap()).await.unwrap() {
            windows_seen += 1;
            for to in window.from + 1..=window.to {
                let &base = expected.keys().rfind(|&&id| id <= to).unwrap();
                assert_eq!(storage.log_plan(7, base, to).await.unwrap().breaks, [], "seed {seed}: {window:?}");
            }
        }
        while expected.len() > 2 {
            let id = *expected.keys().nth(random.usize(1..3)).unwrap();
            storage.delete_before(id, false, u64::MAX).await.unwrap();
            expected.remove(&id);
            target.set_down_after(random.u64(0..40));
            let _ = storage.prune_logs(&[]).await;
            target.set_down(false);
            assert_eq!(verify_everything(&storage).await.problems, [], "seed {seed}: interrupted");
            storage.prune_logs(&[]).await.unwrap();
            assert_eq!(verify_everything(&storage).await.problems, [], "seed {seed}");
            assert_eq!(restorable(&storage).await, expected, "seed {seed}");
        }
        let last = *expected.keys().next_back().unwrap();
        let ends = target.names().into_iter().filter(|name| name.contains("segments"));
        assert!(ends.map(|name| name.split('-').nth(1).unwrap().parse::<u64>().unwrap()).all(|to| to > last));
        storage.delete_before(last, false, u64::MAX).await.unwrap();
        assert_eq!(storage.prune_logs(&[]).await.unwrap(), 0, "a running log waits for its first backup");
        storage.prune_logs(&[StoppedLog { cluster_id: 7, at: u64::MAX }]).await.unwrap();
        assert_eq!(target.names(), ["backups/1/manifest"], "seed {seed}");
    }
    assert!(windows_seen > 40, "{windows_seen}");
}

#[tokio::test]
async fn lost_segments_are_reported_and_pruning_keeps_the_rest() {
    let mut losses = 0;
    for seed in 0..60 {
        let ((target, storage), mut random) = (in_memory(None), fastrand::Rng::with_seed(seed));
        write_log(&storage, &mut random).await;
        for id in [1, random.u64(3..20), random.u64(20..END)] {
            write(&storage, (id, 0), &[(vec![], true)], &[]).await;
        }
        if random.bool() {
            storage.prune_logs(&[]).await.unwrap();
        }
        let (expected, end) = (restorable(&storage).await, storage.log_end(7, 0).await.unwrap());
        let names: Vec<_> = target.names().into_iter().filter(|name| name.contains("segments")).collect();
        let (count, middle) = (random.usize(1..4), random.usize(1..names.len() - 3));
        let lost = [&names[..count], &names[middle..middle + count], &names[names.len() - count..], &names];
        let lost: Vec<_> = lost[seed as usize % 4].iter().map(|name| (name, target.file(name))).collect();
        lost.iter().for_each(|(name, _)| target.set_file(name, None));
        assert_eq!(storage.log_end(7, 0).await.unwrap(), end, "seed {seed}");
        storage.prune_logs(&[]).await.unwrap();
        if restorable(&storage).await != expected {
            losses += 1;
            assert_ne!(verify_everything(&storage).await.problems, [], "seed {seed}");
        }
        lost.into_iter().for_each(|(name, file)| target.set_file(name, file));
        assert_eq!(restorable(&storage).await, expected, "seed {seed}: after the files are put back");
    }
    assert!(losses > 30, "{losses}");
}

#[tokio::test]
async fn deleting_a_stopped_log_spares_a_later_task_and_other_clusters() {
    let (target, storage) = in_memory(None);
    storage.begin_log(7, 60, 50).await.unwrap();
    storage.write_data(&data_name(7, 61, 1), DataFile::default()).await.unwrap();
    for (cluster_id, run) in [(7, 62), (8, 1)] {
        storage.begin_log(cluster_id, run.min(60), 50).await.unwrap();
        storage.write_segment(cluster_id, run, &Segment { from: 50, to: 70, ..Segment::default() }).await.unwrap();
    }
    storage.write_data(&data_name(7, 63, 1), DataFile::default()).await.unwrap();
    let mut live = target.names();
    live.retain(|name| *name != data_name(7, 61, 1));
    write_sample_log(&storage).await;
    storage.prune_logs(&[StoppedLog { cluster_id: 7, at: 55 }]).await.unwrap();
    assert_eq!(Vec::from_iter(target.names().into_iter().filter(|name| !name.contains("floor"))), live);
    assert_eq!(verify_everything(&storage).await.problems, []);
}

#[tokio::test]
async fn a_running_task_notices_an_empty_or_outdated_location() {
    let (target, storage) = in_memory(None);
    assert!(storage.advance_log(7, 18, 50).await.unwrap_err().to_string().contains("mounted on every node"));
    assert!(target.names().is_empty());
    write_sample_log(&storage).await;
    storage.check_log_checkpoint(7, 18, 50).await.unwrap();
    assert!(storage.check_log_checkpoint(7, 18, 60).await.unwrap_err().to_string().contains("50 to 60"));
}

#[tokio::test]
async fn a_backup_that_overlapped_a_break_of_an_unknown_kind_is_no_base() {
    let (_, storage) = in_memory(None);
    write_sample_log(&storage).await;
    let parts = vec![Part { history: 47, replaces: true, ..Part::default() }];
    let manifest = Manifest { timestamp: 35, cluster_id: 7, scheduled: true, parts, ..Manifest::default() };
    storage.write_manifest(&manifest).await.unwrap();
    assert_eq!(storage.windows(&storage.backups().await.unwrap()).await.unwrap(), []);
    write(&storage, (25, 0), &[(vec![], true)], &[]).await;
    assert!(storage.delete(25, false).await.unwrap_err().to_string().contains("without backup 25"));
    write(&storage, (48, 0), &[(vec![], true)], &[]).await;
    assert_eq!([storage.expired(7, 40).await, storage.expired(7, 48).await], [Ok(vec![]), Ok(vec![35, 25])]);
}

#[tokio::test]
async fn retention_is_bounded_although_every_backup_overlaps_a_range_deletion() {
    // Without a log, with breaks of an unknown kind, and with deletions.
    for deletions in [None, Some(0), Some(1)] {
        let (target, storage) = in_memory(None);
        write(&storage, (10, 0), &[(vec![], true)], &[]).await;
        for id in (20..200).step_by(10) {
            let parts = vec![Part { history: id + 2, replaces: true, ..Part::default() }];
            let manifest = Manifest { timestamp: id, cluster_id: 7, scheduled: true, parts, ..Manifest::default() };
            storage.write_manifest(&manifest).await.unwrap();
            let breaks = vec![Break { after: id, timestamp: id + 2, ..Break::default() }];
            let segment = Segment { from: if id == 20 { 5 } else { id - 5 }, to: id + 5, breaks, files: vec![] };
            if let Some(count) = deletions {
                let more = Extension { deletions: segment.breaks[..count].to_vec(), ..Extension::default() };
                storage.write_segment_with(7, 1, &segment, &more).await.unwrap();
            }
            for expired in storage.expired(7, id - 9).await.unwrap() {
                storage.delete_before(expired, false, id - 9).await.unwrap();
            }
            storage.prune_logs(&[]).await.unwrap();
        }
        let entries = storage.backups().await.unwrap();
        let last_whole = (deletions != Some(1)).then_some(10);
        let kept = Vec::from_iter(last_whole.into_iter().chain([170, 180, 190]));
        assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.id)), kept, "{deletions:?}");
        // The log is kept from the oldest backup on.
        assert!(deletions == Some(0) || target.names().len() <= 7, "{:?}", target.names());
        let found = storage.restorable(7, &|_| false).await.unwrap();
        if deletions != Some(1) {
            assert!(found.backup == 10 && found.obstacle.contains("backup 190 overlapped"), "{found:?}");
            continue;
        }
        let windows = Vec::from_iter(storage.windows(&entries).await.unwrap().iter().map(|it| (it.from, it.to)));
        assert_eq!((windows, found.to), (vec![(172, 180), (182, 190), (192, 195)], 195));
        for (id, is_needed) in [(170, false), (180, false), (190, true)] {
            assert_eq!(storage.delete(id, false).await.is_err(), is_needed);
        }
    }
}

#[tokio::test]
async fn the_latest_moment_is_found_with_few_requests_and_a_failed_one_is_no_verdict() {
    let (target, storage) = in_memory(None);
    for from in 1..200 {
        write(&storage, (from.min(100), 0), &[(vec![], true)], &[Record::put("a", "", 0, 1)]).await;
        storage.write_segment(7, 1, &Segment { from, to: from + 1, ..Segment::default() }).await.unwrap();
    }
    for calls in 0..=30 {
        target.set_down_after(calls);
        match storage.restorable(7, &|_| false).await {
            Ok(found) => assert_eq!((found.backup, found.to, found.obstacle.as_str()), (100, 200, "")),
            Err(error) => assert!(calls < 30 && error.is_retryable() && !error.needs_operator()),
        }
    }
}

#[tokio::test]
async fn the_windows_of_several_clusters_are_ordered_by_time() {
    let (_, storage) = in_memory(None);
    for (cluster_id, from) in [(1, 30), (2, 10)] {
        let parts = vec![Part { replaces: true, ..Part::default() }];
        storage.write_manifest(&Manifest { timestamp: from, cluster_id, parts, ..Manifest::default() }).await.unwrap();
        storage.write_segment(cluster_id, 1, &Segment { from, to: from + 5, ..Segment::default() }).await.unwrap();
    }
    let windows = storage.windows(&storage.backups().await.unwrap()).await.unwrap();
    assert_eq!(windows.iter().map(|it| it.from).collect::<Vec<_>>(), [10, 30]);
}

#[tokio::test]
async fn windows_end_at_breaks_and_gaps_and_verify_reports_the_gaps() {
    let (_, storage) = in_memory(None);
    for id in [5, 12, 15, 27, 35, 42] {
        write(&storage, (id, 0), &[(vec![], true)], &[]).await;
    }
    let breaks = vec![Break { after: 22, timestamp: 25, ..Break::default() }];
    storage.begin_log(7, 1, 10).await.unwrap();
    for (run, from, to, breaks) in [(1, 10, 20, vec![]), (1, 20, 30, breaks), (2, 40, 50, vec![])] {
        storage.write_segment(7, run, &Segment { from, to, breaks, files: vec![] }).await.unwrap();
    }
    let windows = storage.windows(&storage.backups().await.unwrap()).await.unwrap();
    assert_eq!(windows.iter().map(|it| (it.from, it.to)).collect::<Vec<_>>(), [(12, 22), (27, 30), (42, 50)]);
    let verified = verify_everything(&storage).await;
    assert_eq!((verified.gaps, verified.problems), (vec![(30, 40)], vec![]));
}

#[tokio::test]
async fn unfinished_and_damaged_backups_keep_the_log_after_them() {
    let (target, storage) = in_memory(None);
    write_sample_log(&storage).await;
    write(&storage, (49, 0), &[(vec![], true)], &[]).await;
    storage.begin(&Run { timestamp: 35, cluster_id: 7, ..Run::default() }).await.unwrap();
    write_sample(&storage).await;
    target.set_file("backups/20/manifest", Some("damaged".into()));
    for (deleted, start) in [(None, 20), (Some(20), 30), (Some(35), 40)] {
        if let Some(id) = deleted {
            storage.delete(id, false).await.unwrap();
        }
        storage.prune_logs(&[]).await.unwrap();
        assert_eq!(storage.log_intervals(7).await.unwrap(), [(start, 50)]);
    }
}

#[tokio::test]
async fn a_later_run_takes_no_moment_away() {
    for seed in 0..20 {
        let ((_, storage), mut random) = (in_memory(None), fastrand::Rng::with_seed(seed));
        write_log(&storage, &mut random).await;
        for _ in 0..3 {
            write(&storage, (random.u64(3..END), 0), &[(vec![], true)], &[]).await;
        }
        let entries = storage.backups().await.unwrap();
        let look = async || (restorable(&storage).await, storage.windows(&entries).await.unwrap());
        let (before, from) = (look().await, random.u64(1..END));
        let breaks = vec![Break { after: from, timestamp: 90, ..Break::default() }];
        storage.write_segment(7, 100, &Segment { from, to: 100, breaks, files: vec![] }).await.unwrap();
        assert_eq!(look().await, before, "seed {seed}");
    }
}

/// The backup 20, which has overlapped a range deletion at 25, and a log from 5 to 30 with one data file.
async fn write_overlapped(storage: &Storage) {
    let parts = vec![Part { history: 25, replaces: true, ..Part::default() }];
    let manifest = Manifest { timestamp: 20, cluster_id: 7, scheduled: true, parts, ..Manifest::default() };
    storage.write_manifest(&manifest).await.unwrap();
    let mut file = DataFile::default();
    file.push(&Record::put("k", "", 21, 22));
    let files = vec![storage.write_data(&data_name(7, 1, 1), file).await.unwrap()];
    let breaks = vec![Break { start: "x".into(), after: 24, timestamp: 25, ..Break::default() }];
    let more = Extension { deletions: breaks.clone(), ..Extension::default() };
    storage.write_segment_with(7, 1, &Segment { from: 5, to: 30, files, breaks }, &more).await.unwrap();
}

#[tokio::test]
async fn an_overlapped_backup_whose_log_is_damaged_replaces_no_other() {
    for content in [None, Some("bad".into())] {
        let (target, storage) = in_memory(None);
        write(&storage, (10, 0), &[(vec![], true)], &[]).await;
        write_overlapped(&storage).await;
        assert_eq!(storage.expired(7, 28).await, Ok(vec![10]));
        target.set_file(&data_name(7, 1, 1), content);
        assert_eq!(storage.expired(7, 28).await, Ok(vec![]));
        assert!(storage.delete(10, false).await.unwrap_err().to_string().contains("log/7/data/1-1"));
        // An increment on it needs no log.
        write(&storage, (29, 20), &[(vec![], true)], &[]).await;
        assert_eq!(storage.expired(7, 28).await, Ok(vec![10]));
    }
}

#[tokio::test]
async fn without_a_log_the_chain_after_an_overlapped_backup_is_read() {
    let (target, storage) = in_memory(None);
    write_overlapped(&storage).await;
    target.names().iter().filter(|it| it.starts_with("log/")).for_each(|it| target.set_file(it, None));
    for (id, parent) in [(10, 0), (30, 0), (40, 30)] {
        write(&storage, (id, parent), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
    }
    assert_eq!(storage.expired(7, 28).await, Ok(vec![10]));
    target.set_file("backups/30/data/0", Some("bad".into()));
    assert_eq!(storage.expired(7, 28).await, Ok(vec![]));
}

#[tokio::test]
async fn the_only_backup_after_a_damaged_part_of_the_log_is_not_deleted() {
    for (folder, content) in [("data", None), ("data", Some("bad")), ("segments", None), ("segments", Some("bad"))] {
        let (target, storage) = in_memory(None);
        write_sample(&storage).await;
        write_sample_log(&storage).await;
        write(&storage, (35, 20), &[(vec![], false)], &[]).await;
        let name = target.names().into_iter().find(|it| it.starts_with(&format!("log/7/{folder}"))).unwrap();
        let intact = target.file(&name);
        target.set_file(&name, content.map(Into::into));
        let refused = storage.delete(35, false).await.unwrap_err().to_string();
        assert!(refused.contains("cannot be restored from backup 20") && refused.contains(folder), "{refused}");
        target.set_file(&name, intact);
        assert_eq!(storage.delete(35, false).await, Ok(vec![35]));
    }
}

#[tokio::test]
async fn a_backup_is_not_deleted_if_its_part_of_the_log_would_depend_on_a_damaged_one() {
    let (target, storage) = in_memory(None);
    write_sample_log(&storage).await;
    for id in [22, 32, 42] {
        write(&storage, (id, 0), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
    }
    target.set_file("backups/22/data/0", Some("bad".into()));
    assert!(storage.delete(32, false).await.unwrap_err().to_string().contains("delete backup 22 first"));
    assert_eq!([storage.delete(22, false).await, storage.delete(32, false).await], [Ok(vec![22]), Ok(vec![32])]);
}
