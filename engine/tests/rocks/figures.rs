//! The figures for status pages: they follow what is written, flushed, viewed and deleted.
//! Values do not compress, so that bytes written are about the bytes on disk.

use nokv_engine::{Cf, Cursor, Engine, KeyRange, ReadView, RocksEngine, RocksOptions, RocksView, WriteBatch};

const VALUE_BYTES: usize = 500;

fn filled(directory: &std::path::Path) -> RocksEngine {
    let options = RocksOptions { blob_value_bytes_min: 4096, ..RocksOptions::default() };
    let engine = RocksEngine::open(directory, &options).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    for key in 0..1000u32 {
        let mut value = [0; VALUE_BYTES];
        random.fill(&mut value);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, &key.to_be_bytes(), &value);
        engine.write(&batch, false).unwrap();
    }
    engine
}

#[test]
fn sizes_follow_the_data() {
    let directory = tempfile::tempdir().unwrap();
    let engine = filled(directory.path());
    let buffered = engine.cf_statistics(Cf::Write).unwrap();
    assert_eq!((buffered.table_bytes, buffered.level0_files), (0, 0));
    assert!(buffered.write_buffer_bytes > 1000 * VALUE_BYTES as u64);
    assert_eq!(buffered.keys_estimate, 1000);

    engine.flush().unwrap();
    let flushed = engine.cf_statistics(Cf::Write).unwrap();
    assert!(flushed.table_bytes > 1000 * VALUE_BYTES as u64);
    assert!(flushed.write_buffer_bytes < buffered.write_buffer_bytes);
    assert_eq!((flushed.level0_files, flushed.blob_bytes, flushed.keys_estimate), (1, 0, 1000));
    assert_eq!(engine.cf_statistics(Cf::Raw).unwrap().table_bytes, 0);

    let all = engine.approximate_range_bytes(Cf::Write, KeyRange::ALL);
    let half = engine.approximate_range_bytes(Cf::Write, KeyRange::new(&500u32.to_be_bytes(), b""));
    assert!(all > 1000 * VALUE_BYTES as u64 && half > all / 3 && half < all * 2 / 3, "{half} of {all}");
    assert_eq!(engine.approximate_range_bytes(Cf::Write, KeyRange::new(b"b", b"a")), 0);

    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Write, b"", &[0xff; 8]);
    batch.put(Cf::Raw, b"large", &[7; 8192]);
    batch.put(Cf::Write, b"large", &[7; 8192]);
    engine.write(&batch, false).unwrap();
    engine.flush().unwrap();
    engine.compact(Cf::Write, KeyRange::ALL);
    assert!(engine.cf_statistics(Cf::Write).unwrap().table_bytes < flushed.table_bytes / 10);
    assert!(engine.cf_statistics(Cf::Raw).unwrap().blob_bytes > 0);
    assert_eq!(engine.cf_statistics(Cf::Write).unwrap().blob_bytes, 0, "commit records stay in tables");
}

#[test]
fn views_and_cache_are_counted() {
    let directory = tempfile::tempdir().unwrap();
    let engine = filled(directory.path());
    engine.flush().unwrap();
    let before = engine.statistics().unwrap();
    assert_eq!((before.views, before.oldest_view_unix_s, before.background_errors), (0, 0, 0));
    assert!(!before.is_write_stopped);
    let view = engine.view();
    assert!(engine.get(Cf::Write, &7u32.to_be_bytes()).unwrap().is_some());
    let during = engine.statistics().unwrap();
    assert_eq!(during.views, 1);
    assert!(during.oldest_view_unix_s > 0);
    assert!(during.block_cache_bytes > before.block_cache_bytes);
    drop(view);
    assert_eq!(engine.statistics().unwrap().views, 0);
    assert!(engine.text_property(Cf::Write, "rocksdb.stats").unwrap().is_some());
    assert_eq!(engine.text_property(Cf::Write, "rocksdb.no-such").unwrap(), None);
}

#[test]
fn blocks_of_tables_that_are_gone_leave_the_cache() {
    let directory = tempfile::tempdir().unwrap();
    let engine = filled(directory.path());
    engine.flush().unwrap();
    let before = engine.statistics().unwrap().block_cache_bytes;
    for key in 0..1000u32 {
        engine.get(Cf::Write, &key.to_be_bytes()).unwrap();
    }
    assert!(engine.statistics().unwrap().block_cache_bytes > before + 500 * VALUE_BYTES as u64);
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Write, b"", &[0xff; 8]);
    engine.write(&batch, false).unwrap();
    engine.flush().unwrap();
    engine.compact(Cf::Write, KeyRange::ALL);
    let after = engine.statistics().unwrap().block_cache_bytes;
    assert!(after < before + 100 * VALUE_BYTES as u64, "{after} bytes, {before} before anything was read");
}

#[test]
fn who_walks_over_much_leaves_the_cache_to_others() {
    let directory = tempfile::tempdir().unwrap();
    let engine = filled(directory.path());
    engine.flush().unwrap();
    let before = engine.statistics().unwrap().block_cache_bytes;
    let read = |mut cursor: <RocksView as ReadView>::Cursor<'_>| {
        cursor.seek_to_first().unwrap();
        while cursor.key().is_some() {
            cursor.next().unwrap();
        }
        engine.statistics().unwrap().block_cache_bytes - before
    };
    let view = engine.view();
    assert!(read(view.walk(Cf::Write, KeyRange::ALL).unwrap()) < 10 * VALUE_BYTES as u64);
    assert!(read(view.cursor(Cf::Write, KeyRange::ALL).unwrap()) > 500 * VALUE_BYTES as u64);
}

#[test]
fn commit_records_are_in_small_tables_so_that_no_compaction_writes_all_of_them_again() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut batch = WriteBatch::new();
    // One table alone would sink as it is.
    for _ in 0..2 {
        for key in 0..16u32 {
            let mut value = vec![0; 1 << 20];
            random.fill(&mut value);
            batch.clear();
            batch.put(Cf::Write, &key.to_be_bytes(), &value);
            engine.write(&batch, false).unwrap();
        }
        engine.flush().unwrap();
    }
    engine.compact(Cf::Write, KeyRange::ALL);
    let tables = engine.text_property(Cf::Write, "rocksdb.num-files-at-level6").unwrap().unwrap();
    assert!(tables.parse::<u32>().unwrap() >= 3, "{tables} tables of 16 MiB in all");
}

#[test]
fn the_listed_files_are_those_on_disk_and_flushes_and_compactions_are_counted() {
    let directory = tempfile::tempdir().unwrap();
    let engine = filled(directory.path());
    assert_eq!(engine.activity().unwrap(), Default::default());
    for keys in [&[b"a", b"b", b"c"][..], &[b"b"]] {
        let mut batch = WriteBatch::new();
        keys.iter().for_each(|key| batch.put(Cf::Raw, *key, &[7; 8192]));
        engine.write(&batch, false).unwrap();
        engine.flush().unwrap();
    }
    let flushed = engine.activity().unwrap();
    assert_eq!((flushed.flushes, flushed.flushes_pending, flushed.compactions), (3, 0, 0));
    assert_eq!(flushed.score_max, 0.5, "two of the four tables at which level 0 is compacted");
    assert_eq!(engine.blob_files().unwrap().iter().map(|blob| blob.values).collect::<Vec<_>>(), [3, 1]);
    engine.compact(Cf::Raw, KeyRange::ALL);
    let compacted = engine.activity().unwrap();
    assert!(compacted.flushes == 3 && compacted.compactions > 0, "{compacted:?}");

    let on_disk = |name: String| std::fs::metadata(engine.directory().join(name)).unwrap().len();
    let tables = engine.table_files().unwrap();
    assert_eq!(
        tables.iter().map(|it| (it.cf, it.level > 0)).collect::<Vec<_>>(),
        [(Cf::Write, false), (Cf::Raw, true)]
    );
    tables.iter().for_each(|table| assert_eq!(table.bytes, on_disk(format!("{:06}.sst", table.number))));
    let blobs = engine.blob_files().unwrap();
    blobs.iter().for_each(|blob| assert_eq!(blob.bytes, on_disk(blob.name())));
    let blobs: Vec<_> = blobs.iter().map(|blob| (blob.cf, blob.values, blob.garbage_bytes > 0)).collect();
    assert_eq!(blobs, [(Cf::Raw, 3, false)], "compaction moves the live values to a new file");
}

#[test]
fn a_block_misses_the_cache_once_and_then_hits_it() {
    let directory = tempfile::tempdir().unwrap();
    let engine = filled(directory.path());
    engine.flush().unwrap();
    let read = || {
        let before = engine.activity().unwrap();
        engine.view().get(Cf::Write, &500u32.to_be_bytes()).unwrap().unwrap();
        let after = engine.activity().unwrap();
        (after.cache_hits - before.cache_hits, after.cache_misses - before.cache_misses)
    };
    assert!(read().1 > 0);
    let (hits, misses) = read();
    assert!(hits > 0 && misses == 0, "{hits} hits, {misses} misses");
    assert_eq!(read(), (hits, 0));
}
