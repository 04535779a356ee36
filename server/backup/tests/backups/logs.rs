//! Logs against a model: whatever is deleted, each moment after a kept backup can be restored as before, and the
//! windows are exactly the moments that can.

use std::collections::{BTreeMap, BTreeSet};

use nokv_backup::log::{Break, Segment, data_name};
use nokv_backup::{DataFile, Record, Run, Storage};

use crate::{in_memory, verify_everything, write, write_sample, write_sample_log};

const END: u64 = 60;

/// Writes a log as the real writer does: files hold commits above their segment, uploads fail, and a new run resumes
/// from an earlier checkpoint or after a pause.
async fn write_log(storage: &Storage, random: &mut fastrand::Rng) {
    let (mut run, mut number, mut read) = (1, 0, 3);
    let mut segment = Segment { from: read, ..Segment::default() };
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
        let Segment { from, to, mut files, .. } = segment;
        files.retain(|file| file.commit_ts_max > to);
        (segment, read) = (Segment { from: to, files, ..Segment::default() }, ahead);
        if random.u8(0..5) == 0 {
            (run, read) = (run + 1, [from, to, to + 2][random.usize(0..3)]);
            segment = Segment { from: read, ..Segment::default() };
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
            let _ = storage.prune_logs(false).await;
            target.set_down(false);
            assert_eq!(verify_everything(&storage).await.problems, [], "seed {seed}: interrupted");
            storage.prune_logs(false).await.unwrap();
            assert_eq!(verify_everything(&storage).await.problems, [], "seed {seed}");
            assert_eq!(restorable(&storage).await, expected, "seed {seed}");
        }
        let last = *expected.keys().next_back().unwrap();
        let ends = target.names().into_iter().filter(|name| name.contains("segments"));
        assert!(ends.map(|name| name.split('-').nth(1).unwrap().parse::<u64>().unwrap()).all(|to| to > last));
        storage.delete_before(last, false, u64::MAX).await.unwrap();
        assert_eq!(storage.prune_logs(false).await.unwrap(), 0, "a running log waits for its first backup");
        storage.prune_logs(true).await.unwrap();
        assert_eq!(target.names(), ["backups/1/manifest"], "seed {seed}");
    }
    assert!(windows_seen > 40, "{windows_seen}");
}

#[tokio::test]
async fn windows_end_at_breaks_and_gaps_and_verify_reports_the_gaps() {
    let (_, storage) = in_memory(None);
    for id in [5, 12, 15, 27, 35, 42] {
        write(&storage, (id, 0), &[(vec![], true)], &[]).await;
    }
    let breaks = vec![Break { after: 22, timestamp: 25, ..Break::default() }];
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
        storage.prune_logs(false).await.unwrap();
        assert_eq!(storage.log_intervals(7).await.unwrap(), [(start, 50)]);
    }
}
