//! The document that `/debug/vars` serves and `nokv stats --workdir` prints. A field has the name that NoKV in Go gives
//! it if it means the same here. What this store does not measure is absent, never 0.

use std::collections::BTreeMap;
use std::path::Path;

use nokv_engine::{Cf, Result, RocksEngine, TableFile};
use nokv_proto::nokvpb::HotKey;
use nokv_raftstore::{RegionStatus, Role};
use nokv_server::executor::Executor;
use nokv_topology::KeyText;
use serde_json::{Value, json};

use crate::node::consistency::RAFT_LOG_DIRECTORY;

/// The name of the document among the variables of `/debug/vars`.
pub(crate) const VARIABLE: &str = "NoKV.Stats";

/// What the files of a database show, whether or not a node runs on it.
pub(crate) fn of_directory(engine: &RocksEngine) -> Result<Value> {
    let (mut entries, mut backlog_bytes) = (0, 0);
    for cf in Cf::DATA {
        let family = engine.cf_statistics(cf)?;
        entries += family.keys_estimate;
        backlog_bytes += family.compaction_pending_bytes;
    }
    let (activity, blobs) = (engine.activity()?, engine.blob_files()?);
    let levels = by_level(engine.table_files()?).into_iter().map(|(level, tables)| {
        json!({ "level": level, "tables": tables.len(), "size_bytes": tables.iter().map(|it| it.bytes).sum::<u64>() })
    });
    let log_number = |name: &str| name.strip_suffix(".log")?.parse::<u64>().ok();
    let logs = files(engine.directory()).filter_map(|(name, bytes)| Some((log_number(&name)?, bytes)));
    let logs: BTreeMap<u64, u64> = logs.collect();
    let mut document = json!({
        "entries": entries,
        "compaction": {
            "backlog": activity.compactions_pending,
            "backlog_bytes": backlog_bytes,
            "max_score": activity.score_max,
        },
        "value_log": {
            "segments": blobs.len(),
            "size_bytes": blobs.iter().map(|blob| blob.bytes).sum::<u64>(),
            "garbage_bytes": blobs.iter().map(|blob| blob.garbage_bytes).sum::<u64>(),
        },
        "wal": { "segment_count": logs.len(), "size_bytes": logs.values().sum::<u64>() },
        "lsm": { "levels": levels.collect::<Value>() },
    });
    if let Some((number, bytes)) = logs.last_key_value() {
        merge(&mut document, json!({ "wal": { "active_segment": number, "active_size": bytes } }));
    }
    Ok(document)
}

/// The same for a store with so many regions.
pub(crate) fn of_store(engine: &RocksEngine, store_id: u64, regions: usize) -> Result<Value> {
    let mut document = of_directory(engine)?;
    let log_bytes: u64 = files(&engine.directory().join(RAFT_LOG_DIRECTORY)).map(|(_, bytes)| bytes).sum();
    let raft = json!({ "group_count": regions, "log_size_bytes": log_bytes });
    merge(&mut document, json!({ "store_id": store_id, "raft": raft, "region": { "total": regions } }));
    Ok(document)
}

/// The same with what a running node counts.
pub(in crate::node) fn of_node(executor: &Executor<RocksEngine>) -> Result<Value> {
    let raftstore = executor.raftstore();
    let (engine, regions) = (raftstore.engine(), raftstore.regions());
    let mut document = of_store(engine, raftstore.store_id().0, regions.len())?;
    let (activity, now, totals) = (engine.activity()?, engine.statistics()?, executor.activity());
    let count = |counts: fn(&RegionStatus) -> bool| regions.iter().filter(|status| counts(status)).count();
    let (queue_depth, queue_bytes) = executor.writes_under_way();
    let [read_keys, write_keys] = super::hot_keys(executor).map(|keys| keys.iter().map(hot_key).collect::<Value>());
    let counted = json!({
        "flush": { "pending": activity.flushes_pending, "active": now.flushes_running, "completed": activity.flushes },
        "compaction": { "active": now.compactions_running, "runs": activity.compactions },
        "write": {
            "queue_depth": queue_depth,
            "queue_bytes": queue_bytes,
            "throttle_active": now.is_write_stopped || now.delayed_write_bytes_per_s > 0,
            "hot_key_limited": totals.writes_limited,
        },
        "txn": { "started": totals.txns_started, "committed": totals.txns_committed, "conflicts": totals.conflicts },
        "region": {
            "running": regions.len(),
            "leaders": count(|status| status.state.role == Role::Leader),
            "without_leader": count(|status| status.state.leader.is_none()),
            "hibernated": count(|status| status.is_hibernated),
        },
        "hot": { "read_keys": read_keys, "write_keys": write_keys },
        "cache": {
            "block_hits": activity.cache_hits,
            "block_misses": activity.cache_misses,
            "block_cache_bytes": now.block_cache_bytes,
        },
    });
    merge(&mut document, counted);
    let lookups = activity.cache_hits + activity.cache_misses;
    if lookups > 0 {
        merge(&mut document, json!({ "cache": { "block_hit_rate": activity.cache_hits as f64 / lookups as f64 } }));
    }
    Ok(document)
}

/// A hot key as commands accept it. A redacted key is `?`, as in logs.
pub(crate) fn key_text(hot: &HotKey) -> String {
    if hot.key.is_empty() { "?".to_owned() } else { KeyText::from_bytes(hot.key.clone()).to_string() }
}

/// A hot key as JSON.
pub(crate) fn hot_key(hot: &HotKey) -> Value {
    json!({
        "key": key_text(hot),
        "truncated": hot.is_truncated,
        "raw": hot.is_raw,
        "region_id": hot.region_id,
        "count": hot.count,
        "window_ms": hot.window_ms,
    })
}

/// Tables by level, each level in the order given.
pub(crate) fn by_level(tables: impl IntoIterator<Item = TableFile>) -> BTreeMap<u32, Vec<TableFile>> {
    let mut levels: BTreeMap<u32, Vec<TableFile>> = BTreeMap::new();
    tables.into_iter().for_each(|table| levels.entry(table.level).or_default().push(table));
    levels
}

/// Names and sizes. A running node may delete a file at any moment.
fn files(directory: &Path) -> impl Iterator<Item = (String, u64)> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?.len())))
}

fn merge(document: &mut Value, more: Value) {
    match (document, more) {
        (Value::Object(fields), Value::Object(more)) => {
            more.into_iter().for_each(|(name, value)| merge(fields.entry(name).or_insert(Value::Null), value));
        }
        (document, more) => *document = more,
    }
}
