//! An engine that takes no writes for a while, as RocksDB while flushes are behind: commits wait, and give up in time.
//! Also the limit that users set themselves, on single keys.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread, ThreadId};
use std::time::Duration;

use nokv_embedded::{Bytes, Db, Error};
use nokv_engine::{Cf, Engine, Importer, KeyRange, MemoryEngine, MemoryView, RangeEstimate, Result, WriteBatch};

/// The engine in memory, which refuses whoever would have to wait.
#[derive(Clone, Debug, Default)]
struct Stalling {
    engine: MemoryEngine,
    is_stalled: Arc<AtomicBool>,
    /// The thread of each refused write: the store's own threads write too.
    refused: Arc<Mutex<Vec<ThreadId>>>,
}

impl Stalling {
    fn refusals(&self, thread: &Thread) -> usize {
        self.refused.lock().unwrap().iter().filter(|id| **id == thread.id()).count()
    }
}

impl Engine for Stalling {
    type View = MemoryView;

    fn view(&self) -> MemoryView {
        self.engine.view()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.engine.get(cf, key)
    }

    fn write(&self, batch: &WriteBatch, sync: bool) -> Result<()> {
        self.engine.write(batch, sync)
    }

    fn try_write(&self, batch: &WriteBatch) -> Result<bool> {
        if self.is_stalled.load(Ordering::SeqCst) {
            self.refused.lock().unwrap().push(thread::current().id());
            return Ok(false);
        }
        self.engine.try_write(batch)
    }

    fn importer(&self, name: &str) -> Result<Box<dyn Importer>> {
        self.engine.importer(name)
    }

    fn ingest(&self, name: &str, clear: &[KeyRange<'_>]) -> Result<()> {
        self.engine.ingest(name, clear)
    }

    fn discard_import(&self, name: &str) -> Result<()> {
        self.engine.discard_import(name)
    }

    fn imports(&self) -> Result<Vec<String>> {
        self.engine.imports()
    }

    fn clear_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.engine.clear_range(range)
    }

    fn estimate(&self, range: KeyRange<'_>) -> Result<RangeEstimate> {
        self.engine.estimate(range)
    }
}

#[test]
fn a_commit_waits_for_room_and_gives_up_in_time() {
    let engine = Stalling::default();
    let db = Db::builder("").write_wait(Duration::from_millis(300)).over(engine.clone()).unwrap();
    db.put("key", "1").unwrap();
    let before = db.timestamp();
    engine.is_stalled.store(true, Ordering::SeqCst);
    let refused = db.put("key", "2").unwrap_err();
    assert!(matches!(refused, Error::Busy { waited } if waited >= Duration::from_millis(300)), "{refused}");
    assert!(refused.is_retryable());
    // Pauses double from 1 ms, so nine of them use up the time. A slow machine makes fewer attempts, never more.
    let attempts = engine.refusals(&thread::current());
    assert!((1..=10).contains(&attempts), "{attempts} attempts");
    assert_eq!((db.get("key").unwrap().unwrap(), db.timestamp()), ("1".into(), before));
    engine.is_stalled.store(false, Ordering::SeqCst);
    db.put("key", "2").unwrap();
    assert_eq!(db.get("key").unwrap().unwrap(), "2");

    let engine = Stalling::default();
    let db = Db::builder("").write_wait(Duration::from_secs(120)).over(engine.clone()).unwrap();
    engine.is_stalled.store(true, Ordering::SeqCst);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| db.put("key", "3"));
        while engine.refusals(waiting.thread()) < 3 && !waiting.is_finished() {
            thread::yield_now();
        }
        engine.is_stalled.store(false, Ordering::SeqCst);
        waiting.join().unwrap().unwrap();
    });
    assert_eq!(db.get("key").unwrap().unwrap(), "3");
}

/// The bound of timestamps was in the refused batch: it does not count as recorded.
#[test]
fn what_was_refused_records_nothing() {
    let engine = Stalling::default();
    engine.is_stalled.store(true, Ordering::SeqCst);
    let db = Db::builder("").write_wait(Duration::ZERO).over(engine.clone()).unwrap();
    assert!(matches!(db.put("key", "1"), Err(Error::Busy { .. })));
    engine.is_stalled.store(false, Ordering::SeqCst);
    db.put("key", "2").unwrap();
    let last = db.timestamp();
    let reopened = Db::over(engine.engine.crash(usize::MAX)).unwrap();
    assert_eq!(reopened.get("key").unwrap().unwrap(), "2");
    assert!(reopened.timestamp() >= last);
}

#[test]
fn a_key_that_is_committed_too_often_is_refused_and_others_are_not() {
    let db = Db::builder("").key_writes_max(50).over(MemoryEngine::new()).unwrap();
    let refused = (0..1_000).find_map(|_| db.put("hot", "").err()).expect("it takes far less than 20 s");
    let Error::HotKey { key, retry_after } = refused else { panic!("{refused}") };
    assert_eq!(key, "hot");
    assert!(retry_after <= Duration::from_secs(1));
    for number in 0..1_000 {
        db.put(format!("cold {number}"), "").unwrap();
    }
    thread::sleep(Duration::from_secs(2));
    db.put("hot", "").unwrap();
}
