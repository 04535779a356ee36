//! A cluster's part in replication, as `nokv cluster status` and the dashboard show it.
//! Cluster ids are strings in JSON, because JavaScript's numbers cannot hold them.

use nokv_proto::nokvpb::ViewResponse;
use nokv_proto::nokvpb::replication_record::Role;
use serde_json::{Value, json};

/// `SEMI_SYNCHRONOUS` as `semi-synchronous`.
fn word(name: &str) -> String {
    name.to_lowercase().replace('_', "-")
}

/// A line for people; empty if the cluster has no role.
pub(crate) fn replication_line(view: &ViewResponse) -> String {
    let Some(record) = &view.replication else { return String::new() };
    let (peer, lag_s) = (record.peer_cluster_id, view.replication_lag_ms as f64 / 1e3);
    let role = match record.role() {
        Role::Standby => format!("read-only standby of cluster {peer}"),
        _ => format!("{} primary of cluster {peer}", word(record.mode().as_str_name())),
    };
    format!("replication: {role}, {}, lag {lag_s:.1} s\n", record.shown_state())
}

/// The same for programs; null if the cluster has no role.
pub(crate) fn replication_json(view: &ViewResponse) -> Value {
    let Some(record) = &view.replication else { return Value::Null };
    json!({
        "role": word(record.role().as_str_name()),
        "peer_cluster_id": record.peer_cluster_id.to_string(),
        "phase": record.shown_state(),
        "mode": word(record.mode().as_str_name()),
        "resolved_ts": record.resolved_ts,
        "lag_ms": view.replication_lag_ms,
    })
}
