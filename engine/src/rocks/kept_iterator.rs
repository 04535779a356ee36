//! Reuses one iterator for consecutive point reads on a thread. Creating an iterator is a third of the cost of a lookup
//! in `Cf::Write`. An iterator pins write buffers and tables, so it is kept only within [`reading_together`].

use std::cell::Cell;

use super::view::VersionIterator;

thread_local! {
    static IS_KEEPING: Cell<bool> = const { Cell::new(false) };
    static KEPT: Cell<Option<VersionIterator>> = const { Cell::new(None) };
}

/// Releases the iterator when the outermost call of [`reading_together`] returns or panics.
struct Scope;

impl Drop for Scope {
    fn drop(&mut self) {
        IS_KEEPING.set(false);
        drop(take());
    }
}

pub(crate) fn reading_together<T>(reads: impl FnOnce() -> T) -> T {
    let _scope = if IS_KEEPING.replace(true) { None } else { Some(Scope) };
    reads()
}

pub(super) fn is_keeping() -> bool {
    IS_KEEPING.get()
}

pub(super) fn take() -> Option<VersionIterator> {
    KEPT.take()
}

pub(super) fn keep(iterator: VersionIterator) {
    KEPT.set(Some(iterator));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::*;
    use crate::engine::find_by_cursor;
    use crate::{Cf, Engine, KeyRange, ReadView, RocksEngine, RocksOptions, RocksView, WriteBatch, tombstones_passed};

    fn open() -> (RocksEngine, TempDir) {
        let directory = tempfile::tempdir().unwrap();
        (RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap(), directory)
    }

    fn versioned(key: u8, version: u8) -> Vec<u8> {
        [&[key, 0, 0, 0, 0, 0, 0, 0, 0xf8][..], &[version; 8]].concat()
    }

    fn first_record(view: &RocksView, key: u8) -> Option<Vec<u8>> {
        let (start, end) = (versioned(key, 0), versioned(key, 0xff));
        view.find_record(KeyRange::new(&start, &end), |_, record| Some(record.to_vec())).unwrap()
    }

    fn change(engine: &RocksEngine, random: &mut fastrand::Rng) {
        let (number, value) = (random.u8(..6), random.u64(..).to_be_bytes());
        let (key, end) = (versioned(number, random.u8(..4)), versioned(number + 2, 0));
        let mut batch = WriteBatch::new();
        match random.u8(..100) {
            0..2 => engine.flush().unwrap(),
            2 => {
                let mut importer = engine.importer("model").unwrap();
                importer.add(Cf::Write, &key, &value).unwrap();
                importer.finish().unwrap();
                engine.ingest("model", &[KeyRange::new(&key, &end)]).unwrap();
            }
            3..8 => batch.delete_range(Cf::Write, &key, &end),
            8..30 => batch.delete(Cf::Write, &key),
            _ => batch.put(Cf::Write, &key, &value),
        }
        engine.write(&batch, false).unwrap();
    }

    #[test]
    fn a_shared_iterator_returns_the_same_records_as_a_cursor() {
        let (engines, mut random) = ([open(), open()], fastrand::Rng::with_seed(1));
        let mut views = Vec::new();
        reading_together(|| {
            for round in 0..300 {
                for (engine, _) in &engines {
                    change(engine, &mut random);
                    views.splice(..0, [engine.view(), engine.view()]);
                }
                views.truncate(8);
                for _ in 0..30 {
                    let (view, key) = (random.choice(&views).unwrap(), random.u8(..6));
                    let start = versioned(key, random.u8(..3));
                    let end = versioned(key + random.u8(..8) / 7, random.u8(2..6));
                    let range = KeyRange::new(&start, &end);
                    let pick = |key: &[u8], record: &[u8]| (record.first() < Some(&99)).then(|| [key, record].concat());
                    let expected = find_by_cursor(view, range, pick).unwrap();
                    assert_eq!(view.find_record(range, pick).unwrap(), expected, "round {round}");
                }
            }
        });
    }

    #[test]
    fn an_iterator_serves_later_views_until_a_write_or_the_end_of_the_scope() {
        let (engine, _directory) = &open();
        let handles = Arc::strong_count(&engine.shared);
        let snapshots = || Arc::strong_count(&engine.shared) - handles;
        // Returns whether the record exists, and how many snapshots are pinned in addition to the view's own.
        let read = || {
            let view = engine.view();
            (first_record(&view, 1).is_some(), snapshots() - 1)
        };
        reading_together(|| {
            assert_eq!([read(), reading_together(read), read()], [(false, 0), (false, 1), (false, 1)]);
            let mut batch = WriteBatch::new();
            batch.put(Cf::Write, &versioned(1, 1), b"record");
            engine.write(&batch, false).unwrap();
            assert_eq!([read(), read()], [(true, 0), (true, 1)]);
        });
        assert_eq!((read(), snapshots()), ((true, 0), 0));
    }

    #[test]
    fn a_point_read_does_not_visit_tombstones_of_other_keys() {
        let (engine, _directory) = &open();
        let mut batch = WriteBatch::new();
        (0..200).for_each(|key| batch.delete(Cf::Write, &versioned(key, 1)));
        engine.write(&batch, false).unwrap();
        rocksdb::perf::set_perf_stats(rocksdb::perf::PerfStatsLevel::EnableCount);
        let before = tombstones_passed();
        assert_eq!(reading_together(|| first_record(&engine.view(), 0)), None);
        assert_eq!(tombstones_passed() - before, 1);
    }
}
