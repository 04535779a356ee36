//! Deletion and retention never break a backup that remains.
//! The progress of an unfinished backup can be read again.

use nokv_backup::log::Segment;
use nokv_backup::{Error, Part, ReadBack, Record, Run, State, Storage, expired, gaps, manifest_name};

use crate::{in_memory, write, write_sample};

async fn ids(storage: &Storage) -> Vec<u64> {
    storage.backups().await.unwrap().iter().map(|entry| entry.id).collect()
}

#[tokio::test]
async fn a_backup_that_others_may_need_is_not_deleted() {
    let (target, storage) = in_memory(None);
    write_sample(&storage).await;
    storage.begin(&Run { timestamp: 30, parent: 20, ..Run::default() }).await.unwrap();
    let before = target.names();
    for id in [10, 20] {
        assert!(matches!(storage.delete(id, false).await, Err(Error::Refused(_))));
    }
    assert!(matches!(storage.delete(5, true).await, Err(Error::NotFound { .. })));
    let manifest = target.file(&manifest_name(20));
    target.set_file(&manifest_name(20), Some("damaged".into()));
    assert!(matches!(storage.delete(10, true).await, Err(Error::Refused(_))));
    target.set_file(&manifest_name(20), manifest);
    assert_eq!(target.names(), before);
    assert_eq!(storage.delete(10, true).await.unwrap(), [30, 20, 10]);
    assert_eq!(target.names(), ["cancelled/30"]);
}

#[tokio::test]
async fn an_upload_that_arrives_after_its_backup_was_cancelled_is_no_damage() {
    let ((target, storage), much_later) = (in_memory(None), 1 << 50);
    write_sample(&storage).await;
    storage.begin(&Run { timestamp: 30, ..Run::default() }).await.unwrap();
    storage.delete(30, false).await.unwrap();
    storage.write("backups/30/data/late", &[]).await.unwrap();
    assert_eq!(storage.restorable(7, &|_| false).await.unwrap().obstacle, "");
    for (remains, deleted) in [(vec![30], 30), (vec![], 10)] {
        write(&storage, (much_later, 0), &[(vec![], true)], &[]).await;
        storage.delete(much_later, false).await.unwrap();
        assert_eq!(storage.expired(7, 0).await.unwrap(), remains);
        storage.delete(deleted, true).await.unwrap();
    }
    assert!(target.names().is_empty());
}

#[tokio::test]
async fn a_late_plan_or_manifest_does_not_bring_a_cancelled_backup_back() {
    for late in ["backups/30/run/plan", "backups/30/manifest"] {
        let ((target, storage), run) = (in_memory(None), Run { timestamp: 30, ..Run::default() });
        write_sample(&storage).await;
        storage.begin(&run).await.unwrap();
        write(&storage, (30, 0), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
        let content = target.file(late);
        target.set_file(&manifest_name(30), None);
        storage.delete(30, false).await.unwrap();
        target.set_file(late, content);
        assert_eq!(storage.state(30).await, Ok(Some(State::Deleting)), "{late}");
        assert_eq!(storage.expired(7, 100).await.unwrap(), [30], "{late}");
        assert_eq!(storage.restorable(7, &|_| false).await.unwrap().obstacle, "", "{late}");

        storage.delete(30, false).await.unwrap();
        storage.begin(&run).await.unwrap();
        assert_eq!(storage.state(30).await, Ok(Some(State::Unfinished(run))));
        // A leader of release 0.3 completes it after an interrupted deletion.
        storage.cancel(30).await.unwrap();
        write(&storage, (30, 0), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
        assert_eq!(storage.expired(7, 0).await.unwrap(), [0; 0]);
    }
}

#[tokio::test]
async fn an_interrupted_deletion_leaves_no_broken_backup_and_can_be_repeated() {
    for calls in 0.. {
        let (target, storage) = in_memory(None);
        write_sample(&storage).await;
        target.set_down_after(calls);
        let is_done = storage.delete(10, true).await.is_ok();
        target.set_down(false);
        for entry in storage.backups().await.unwrap().into_iter().rev() {
            if entry.state != State::Deleting {
                assert_eq!(storage.verify(entry.id).await.unwrap().problems, [], "after {calls} calls");
            }
            storage.delete(entry.id, false).await.unwrap();
        }
        assert!(target.names().is_empty());
        if is_done {
            return;
        }
    }
}

#[tokio::test]
async fn retention_keeps_all_that_is_needed_from_the_cutoff_on() {
    let (_, storage) = in_memory(None);
    for (id, parent) in [(10, 0), (20, 10), (30, 0), (40, 30), (50, 40)] {
        write(&storage, (id, parent), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
    }
    let mut entries = storage.backups().await.unwrap();
    for (cutoff, doomed) in [(5, vec![]), (29, vec![]), (30, vec![20, 10]), (1000, vec![20, 10])] {
        assert_eq!(expired(&entries, 7, cutoff), doomed, "{cutoff}");
    }
    assert_eq!(expired(&entries, 8, 1000), [0; 0], "another cluster's backups are kept");
    let State::Complete(manual) = &mut entries[1].state else { panic!() };
    manual.scheduled = false;
    assert_eq!(expired(&entries, 7, 1000), [0; 0], "a manual backup and its parent are kept");
    assert_eq!(ids(&storage).await, [10, 20, 30, 40, 50]);
}

#[tokio::test]
async fn the_last_backup_that_a_log_starts_from_is_kept() {
    let (target, storage) = in_memory(None);
    for (id, parent) in [(5, 0), (10, 0), (20, 10), (30, 0), (40, 0), (50, 0)] {
        write(&storage, (id, parent), &[(vec![], true)], &[]).await;
    }
    for (cluster_id, from, to) in [(7, 15, 25), (7, 35, 60), (8, 1, 9)] {
        storage.write_segment(cluster_id, 1, &Segment { from, to, ..Segment::default() }).await.unwrap();
    }
    let before = target.names();
    for (id, cascade) in [(20, false), (10, true)] {
        let refused = storage.delete(id, cascade).await.unwrap_err().to_string();
        assert!(refused.contains("without backup 20"), "{refused}");
    }
    assert_eq!(target.names(), before);
    assert_eq!(storage.expired(7, 24).await.unwrap(), [5]);
    assert_eq!(storage.expired(7, 30).await.unwrap(), [20, 10, 5], "their interval has expired too");
    storage.write_segment(7, 1, &Segment { from: 60, to: 70, ..Segment::default() }).await.unwrap();
    write(&storage, (71, 0), &[(vec![], true)], &[]).await;
    assert_eq!(storage.expired(7, 69).await.unwrap(), [40, 30, 20, 10, 5]);
    for id in [71, 40, 30, 5] {
        storage.delete(id, false).await.unwrap();
    }
    assert!(matches!(storage.delete(50, true).await, Err(Error::Refused(_))));
    assert_eq!(ids(&storage).await, [10, 20, 50]);
}

#[tokio::test]
async fn later_progress_replaces_what_it_overlaps() {
    let (_, storage) = in_memory(None);
    let part = |start: &str, end: &str| Part { start: start.into(), end: end.into(), ..Part::default() };
    storage.record_progress(1, "1", vec![part("", "b"), part("b", "d"), part("d", "f"), part("f", "g")]).await.unwrap();
    storage.record_progress(1, "2", vec![part("c", "e")]).await.unwrap();
    let parts = storage.progress(1).await.unwrap();
    let missing = [("b", "c"), ("e", "f"), ("g", "")].map(|(start, end)| (start.into(), end.into()));
    assert_eq!(gaps(parts.values()), missing);
}

#[tokio::test]
async fn a_backup_with_a_missing_or_damaged_file_replaces_no_other() {
    for (file, content) in
        [("backups/20/data/0", None), ("backups/20/data/0", Some("bad".into())), ("backups/20/", None)]
    {
        let (target, storage) = in_memory(None);
        for (id, parent) in [(5, 0), (10, 0), (20, 0), (30, 20)] {
            write(&storage, (id, parent), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
        }
        target.names().iter().filter(|it| it.starts_with(file)).for_each(|it| target.set_file(it, content.clone()));
        let retention = storage.plan_retention(7, 100, true, &|_| false, &mut ReadBack::new(&storage)).await.unwrap();
        assert_eq!(retention.ids, [5], "{file}");
        let refused = storage.delete(10, false).await.unwrap_err().to_string();
        assert!(refused.contains("no newer backup is intact"), "{refused}");
        write(&storage, (40, 0), &[(vec![], true)], &[]).await;
        assert!(storage.is_up_to_date(&retention).await.unwrap());
        storage.delete(10, false).await.unwrap();
        assert!(!storage.is_up_to_date(&retention).await.unwrap());
        assert_eq!(storage.expired(7, 100).await.unwrap()[0], 30);
    }
}

#[tokio::test]
async fn retention_reads_only_what_replaces_the_expired_backups_and_that_once() {
    let (target, storage) = in_memory(None);
    for (id, parent) in [(1, 0), (2, 0), (3, 0), (4, 3), (5, 0), (6, 0)] {
        write(&storage, (id, parent), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
    }
    target.set_file("backups/5/data/0", Some("bad".into()));
    for (cutoff, expired, expected) in [(1, vec![], ""), (4, vec![2, 1], "34"), (5, vec![2, 1], "534")] {
        let (read, storage) = (&parking_lot::Mutex::new(String::new()), &storage);
        let mut read_back = ReadBack::with(
            storage,
            Box::new(move |file| {
                read.lock().extend(file.name.split('/').nth(1));
                Box::pin(async move { storage.read_data(&file).await.map(drop) })
            }),
        );
        assert_eq!(storage.plan_retention(7, cutoff, true, &|_| false, &mut read_back).await.unwrap().ids, expired);
        assert_eq!(*read.lock(), expected);
    }
    for calls in 0..60 {
        target.set_down_after(calls);
        assert_eq!(storage.expired(7, 5).await.unwrap_or(vec![2, 1]), [2, 1], "an error is no verdict");
    }
}

#[tokio::test]
async fn the_last_intact_backup_is_not_deleted_before_the_damaged_ones() {
    let (target, storage) = in_memory(None);
    for id in [10, 20] {
        write(&storage, (id, 0), &[(vec![], true)], &[Record::put("a", "1", 1, 2)]).await;
    }
    target.set_file("backups/10/data/0", Some("bad".into()));
    assert!(storage.delete(20, false).await.unwrap_err().to_string().contains("no other backup is intact"));
    target.set_file("backups/20/data/0", Some("bad".into()));
    assert_eq!(storage.delete(20, false).await, Ok(vec![20]));
}
