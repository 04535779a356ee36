//! The model of `read_cache.rs` on the engine in memory: it holds, and it finds each mistake that is planted in the
//! cache. And the costs of `history_costs.rs`.

use nokv_engine::{Engine, MemoryEngine};

use crate::model::read_cache::{check, small_cache};

const SEEDS: u64 = 60;

fn run(seed: u64) -> (MemoryEngine, Result<(), String>) {
    let engine = MemoryEngine::with_read_cache(small_cache(seed));
    let result = check(&engine, seed);
    (engine, result)
}

#[test]
fn reads_through_the_cache_find_what_the_records_say() {
    let seeds = std::env::var("READ_CACHE_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let (mut hits, mut gaps) = (0, 0);
    for (engine, result) in (0..seeds).map(run) {
        result.unwrap();
        let statistics = engine.read_cache().unwrap().statistics();
        (hits, gaps) = (hits + statistics.hits, gaps + statistics.gaps_skipped);
    }
    assert!(hits > 100 * seeds && gaps > 100 * seeds, "only {hits} hits and {gaps} gaps");
}

#[test]
fn reads_do_not_grow_with_history() {
    crate::model::history_costs::check(MemoryEngine::new);
}

#[cfg(feature = "failpoints")]
#[test]
fn mistakes_in_the_cache_are_found() {
    use nokv_engine::failpoint::{self, *};
    for mistake in [
        CACHE_OUTDATED_VERSIONS,
        KEEP_CACHED_VERSION_AT_WRITE,
        KEEP_CACHE_AT_RANGE_CHANGE,
        KEEP_GAP_AT_WRITE,
        KEEP_OUTDATED_GAPS,
    ] {
        failpoint::set(Some(mistake));
        // A cached record may refer to a value that is gone, which the model takes for damage.
        let is_found = |seed| !std::panic::catch_unwind(|| run(seed).1.is_ok()).unwrap_or(false);
        assert!((0..SEEDS).any(is_found), "not found: {mistake}");
    }
}
