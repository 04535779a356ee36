//! Runs one step in all regions of some ranges. It works through keys, not regions: a store reports the ranges in
//! which it did the step, and the rest goes to the leader of its first key. So splits and merges need no pause.

use std::time::Duration;

use nokv_client::jobs::Backoff;
use nokv_proto::nokvpb::{OldVersions, RestoreStepRequest, RestoreStepResponse};
use tokio::time::Instant;

use super::mapping::without;
use super::{Cluster, RestoreError, Result, old_versions, refused};

/// How long a step is retried without progress.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the totals of the responses. Ends early when a key is found.
pub(super) async fn spread(cluster: &impl Cluster, mut request: RestoreStepRequest) -> Result<RestoreStepResponse> {
    let (mut total, mut backoff, mut progressed) = (RestoreStepResponse::default(), Backoff::default(), Instant::now());
    while let Some(first) = request.ranges.first() {
        let response = cluster.step(&first.start, backoff.failures(), request.clone()).await?;
        if !response.refused.is_empty() {
            return refused(response.refused);
        }
        if response.found.is_some() {
            return Ok(response);
        }
        total.records += response.records;
        total.checksum = total.checksum.wrapping_add(response.checksum);
        request.ranges = response.done.iter().fold(request.ranges, without);
        if !response.done.is_empty() {
            let counted = response.old_versions.unwrap_or(OldVersions { incomplete: true, ..OldVersions::default() });
            old_versions::add(total.old_versions.get_or_insert_default(), counted);
            (backoff, progressed) = (Backoff::default(), Instant::now());
            continue;
        }
        if !response.unavailable.is_empty() {
            total.unavailable = response.unavailable;
        }
        if progressed.elapsed() > PATIENCE {
            let reason = if total.unavailable.is_empty() { "a region has no leader" } else { &total.unavailable };
            return Err(RestoreError::Unavailable(reason.to_owned()));
        }
        backoff.wait().await;
    }
    Ok(total)
}
