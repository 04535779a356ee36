//! The read cache on RocksDB, whose cursors have bounds, filters and tombstones of their own: `percolator`'s tests of
//! it, on this engine.

use nokv_engine::{Engine as _, RocksEngine, RocksOptions};

#[path = "../../../percolator/tests/model/history_costs.rs"]
mod history_costs;
#[path = "../../../percolator/tests/model/read_cache.rs"]
mod model;

#[test]
fn reads_through_the_cache_find_what_the_records_say() {
    for seed in 0..8 {
        let folder = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(folder.path(), &RocksOptions::default()).unwrap();
        engine.read_cache().unwrap().resize(model::small_cache(seed));
        model::check(&engine, seed).unwrap();
    }
}

#[test]
fn reads_do_not_grow_with_history() {
    let (folder, mut count) = (tempfile::tempdir().unwrap(), 0);
    history_costs::check(|| {
        count += 1;
        RocksEngine::open(folder.path().join(count.to_string()), &RocksOptions::default()).unwrap()
    });
}
