//! Steps of reads at one and ten times the history, before and after garbage collection. `nokv-embedded` runs the same
//! on RocksDB, where collected records leave tombstones.

use nokv_engine::{Cf, Engine, KeyRange, WriteBatch, steps};
use nokv_percolator::{GcCommand, GcPosition, Get, Key, ReadPoint, Scan, Timestamp, WriteKind, WriteRecord};

/// Reads that are added up, so that it does not matter which of them keeps a gap.
const READS: u64 = 100;

struct Store<E> {
    engine: E,
    now: u64,
    jobs: u64,
}

/// Adds to a store's history, and returns the steps of a read after that.
type Workload<E> = fn(&mut Store<E>) -> u64;

/// Checks each workload on engines from `open`.
pub fn check<E: Engine>(mut open: impl FnMut() -> E) {
    let workloads: [(&str, Workload<E>); 7] = [
        ("queue", |store| store.pop(false, 0)),
        ("queue from its end", |store| store.pop(true, 0)),
        ("queue, read a moment ago", |store| store.pop(false, 20)),
        ("versions", |store| store.rewrite(WriteKind::Put, false)),
        ("versions in reverse", |store| store.rewrite(WriteKind::Put, true)),
        ("lock records", |store| store.rewrite(WriteKind::Lock, false)),
        ("lock records in reverse", |store| store.rewrite(WriteKind::Lock, true)),
    ];
    for (name, workload) in workloads {
        let [small, large] = [300, 3_000].map(|history| {
            let mut store = Store { engine: open(), now: 100, jobs: 0 };
            let run = |store: &mut Store<E>, times| (0..times).map(|_| workload(store)).sum::<u64>() / times;
            run(&mut store, history);
            let before = run(&mut store, READS);
            store.collect();
            run(&mut store, 1);
            [before, run(&mut store, READS)]
        });
        println!("{name}: {small:?} steps before and after collection, {large:?} with ten times the history");
        assert!(small.iter().zip(large).all(|(small, large)| large <= small + small / 4 + 2), "{name} grows");
    }
}

impl<E: Engine> Store<E> {
    fn write(&mut self, key: &[u8], kind: WriteKind) {
        let record = WriteRecord::commit(kind, Timestamp(self.now), (kind == WriteKind::Put).then_some(b"value"));
        self.now += 1;
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, &Key::encode(key).append_ts(Timestamp(self.now)), &record.encode());
        self.engine.write(&batch, false).unwrap();
    }

    fn scan(&self, limit: usize, reverse: bool, version: u64) -> usize {
        let read = ReadPoint::snapshot(Timestamp(version));
        let scan = Scan { range: KeyRange::ALL, read, limit, bytes_max: 0, key_only: false, reverse };
        scan.execute(&self.engine.view()).unwrap().pairs.len()
    }

    /// Adds a job, looks for the first one now and `behind` commits ago, and deletes the one before it.
    fn pop(&mut self, reverse: bool, behind: u64) -> u64 {
        let key = |job: u64| if reverse { !job } else { job }.to_be_bytes();
        self.jobs += 1;
        self.write(&key(self.jobs), WriteKind::Put);
        assert_eq!(self.scan(1, reverse, self.now), 1);
        let before = steps();
        self.scan(1, reverse, self.now - behind);
        let cost = if behind == 0 { 0 } else { steps() - before };
        self.write(&key(self.jobs - 1), WriteKind::Delete);
        let before = steps();
        assert_eq!(self.scan(1, reverse, self.now), 1);
        cost + steps() - before
    }

    /// Adds a record to the second of three keys, and reads it and all three.
    fn rewrite(&mut self, kind: WriteKind, reverse: bool) -> u64 {
        if self.jobs == 0 {
            [b"a", b"b", b"c"].into_iter().for_each(|key| self.write(key, WriteKind::Put));
        }
        self.jobs += 1;
        self.write(b"b", kind);
        let get = Get { key: Key::encode(b"b"), read: ReadPoint::snapshot(Timestamp(self.now)) };
        let before = steps();
        assert!(get.execute(&self.engine.view()).unwrap().unwrap().is_some());
        assert!(self.jobs == 1 || steps() - before <= 1, "a cached key takes only the look at its lock");
        assert_eq!(self.scan(4, reverse, self.now), 3);
        steps() - before
    }

    /// Collects all but the last moments.
    fn collect(&self) {
        let (safe_point, position) = (Timestamp(self.now - 30), GcPosition::default());
        let (records_max, batch_bytes_max) = (usize::MAX, usize::MAX);
        let all = GcCommand { range: KeyRange::ALL, safe_point, position, records_max, batch_bytes_max };
        self.engine.write(&all.execute(&self.engine.view()).unwrap().batch, false).unwrap();
    }
}
