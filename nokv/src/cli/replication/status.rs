//! `nokv replication status`: one cluster's record, so it works while the other cluster is down.
//! The lag is the age of the resolved timestamp, and grows when no replicator runs.

use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::text::escaped;
use serde_json::json;

use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;

/// A lag that neither the distance nor the locks of a crashed client explain, in milliseconds.
pub(super) const LAG_MS_USUAL_MAX: u64 = 10_000;

pub(super) async fn status(cluster: &ClusterArgs) -> Result<Answer, Failure> {
    let response = cluster.site()?.status().await?;
    let record = response.record.unwrap_or_default();
    let word = |name: &str| name.to_lowercase().replace('_', "-");
    let role = word(record.role().as_str_name());
    if record.role() == Role::None && !record.fenced {
        let promoted = record.forced.then_some(record.switch_ts);
        let since = promoted.map(|at| format!("\npromoted:  complete up to {at} ({})", date_of(at)));
        let drill = if record.drill { "\ndrill:     the former primary is still in use" } else { "" };
        let text = format!("role:      none{}{drill}", since.unwrap_or_default());
        return Ok(said(
            cluster.output.json,
            text,
            &json!({ "role": role, "complete_up_to": promoted, "drill": record.drill }),
        ));
    }
    let (state, resolved) = (record.shown_state(), resolved(&record));
    let mode = (record.role() == Role::Primary).then(|| word(record.mode().as_str_name()));
    let (peer, address) = (record.peer_cluster_id, escaped(&record.peer_address));
    let mut text = format!("role:      {role}\nstate:     {state}\npeer:      {address} (cluster {peer})");
    text.extend(mode.as_ref().map(|mode| format!("\nmode:      {mode}")));
    text.extend(resolved.map(|resolved| format!("\nresolved:  {resolved} ({})", date_of(resolved))));
    text += &format!("\nlag:       {:.1} s", response.lag_ms as f64 / 1_000.0);
    if matches!(record.phase(), Phase::Copying | Phase::Syncing) {
        text += &format!("\ncopied:    {} keys, {} MiB", record.copied_keys, record.copied_bytes >> 20);
    }
    text.extend(warning(&record, response.lag_ms).map(|warning| format!("\nwarning:   {warning}")));
    let value = json!({
        "role": role, "state": state, "peer_address": record.peer_address, "peer_cluster_id": peer, "mode": mode,
        "resolved_ts": resolved, "lag_ms": response.lag_ms, "copied_keys": record.copied_keys,
        "copied_bytes": record.copied_bytes,
    });
    Ok(said(cluster.output.json, text, &value))
}

/// The record says `streaming` whether or not a replicator runs.
fn warning(record: &ReplicationRecord, lag_ms: u64) -> Option<&'static str> {
    if record.fenced {
        return Some("the standby was promoted; run `nokv replication rejoin`, or lift the fence with `stop`");
    }
    if record.diverged {
        return Some("the primary has lost data that the standby has; promote the standby, or overwrite it");
    }
    (record.shown_phase() == Phase::Streaming && lag_ms > LAG_MS_USUAL_MAX)
        .then_some("the standby is behind; check that a replicator is running and reaches both clusters")
}

/// The timestamp up to which a promotion would keep the data, if it is known.
fn resolved(record: &ReplicationRecord) -> Option<u64> {
    let is_known = match record.role() {
        Role::Primary => record.copy_ts != record.resolved_ts,
        _ => record.readable_from_ts != 0,
    };
    is_known.then_some(record.resolved_ts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_lag_gets_a_warning_unless_a_copy_explains_it() {
        let warns = |role: Role, phase: Phase, resolved_ts, lag_ms| {
            let (role, phase) = (role.into(), phase.into());
            warning(&ReplicationRecord { role, phase, copy_ts: 5, resolved_ts, ..Default::default() }, lag_ms).is_some()
        };
        for role in [Role::Primary, Role::Standby] {
            assert!(warns(role, Phase::Streaming, 9, 10_001) && !warns(role, Phase::Streaming, 9, 10_000));
        }
        assert!(!warns(Role::Standby, Phase::Copying, 0, 90_000) && !warns(Role::Primary, Phase::Streaming, 5, 90_000));
    }
}
