//! A job as JSON.
//! `nokv job` and the dashboard show the same fields.

use nokv_proto::nokvpb::Job;
use serde_json::{Value, json};

/// The job's error, or else why its location cannot be restored.
pub(crate) fn error_of(job: &Job) -> &str {
    if job.error.is_empty() { &job.unrestorable } else { &job.error }
}

pub(crate) fn job_json(job: &Job, now_ms: u64) -> Value {
    let unless_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    json!({
        "id": job.id, "kind": job.kind_name(), "state": job.state_name(), "subject": job.subject,
        "owner": unless_empty(&job.owner), "progress": unless_empty(&job.progress),
        "error": unless_empty(error_of(job)), "started_ms": job.started_ms, "changed_ms": job.changed_ms,
        "age_ms": now_ms.saturating_sub(job.started_ms),
    })
}
