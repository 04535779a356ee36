//! Runs one step in all regions of some ranges. It works through keys, not regions: a store reports the ranges in
//! which it did the step, and the rest goes to the leader of its first key. So splits and merges need no pause.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use nokv_client::jobs::Backoff;
use nokv_proto::nokvpb::{OldVersions, RestoreRange, RestoreStepRequest, RestoreStepResponse};
use tokio::time::Instant;

use super::mapping::without_all;
use super::steps::{REGIONS_MAX, add};
use super::{Cluster, RestoreError, Result, old_versions, refused};

/// How long a step is retried without progress.
const PATIENCE: Duration = Duration::from_secs(60);

/// Like [`spread`] for a step without a file, on all stores at once.
pub(super) async fn on_all_stores(cluster: &impl Cluster, request: RestoreStepRequest) -> Result<RestoreStepResponse> {
    let (mut total, mut running) = (RestoreStepResponse::default(), FuturesUnordered::new());
    for range in &request.ranges {
        for share in cluster.leaders(range).await?.divide(range).into_values() {
            running.push(in_turn(cluster, &request, share));
        }
    }
    while total.found.is_none()
        && let Some(response) = running.try_next().await?
    {
        add(&mut total, response);
    }
    Ok(total)
}

async fn in_turn(
    cluster: &impl Cluster,
    request: &RestoreStepRequest,
    share: Vec<RestoreRange>,
) -> Result<RestoreStepResponse> {
    let mut total = RestoreStepResponse::default();
    for ranges in share.chunks(REGIONS_MAX) {
        add(&mut total, spread(cluster, RestoreStepRequest { ranges: ranges.to_vec(), ..request.clone() }).await?);
        if total.found.is_some() {
            break;
        }
    }
    Ok(total)
}

/// Returns the totals of the responses. Ends early when a key is found.
pub(super) async fn spread(cluster: &impl Cluster, mut request: RestoreStepRequest) -> Result<RestoreStepResponse> {
    let (mut total, mut backoff, mut failing_since) = (RestoreStepResponse::default(), Backoff::default(), None);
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
        // What could not be forwarded, such as a very large value, is downloaded by its leader.
        request.forwards &= !response.done.is_empty();
        if !response.done.is_empty() {
            request.ranges = without_all(&request.ranges, response.done);
            let counted = response.old_versions.unwrap_or(OldVersions { incomplete: true, ..OldVersions::default() });
            old_versions::add(total.old_versions.get_or_insert_default(), counted);
            (backoff, failing_since) = (Backoff::default(), None);
            continue;
        }
        if !response.unavailable.is_empty() {
            total.unavailable = response.unavailable;
        }
        if failing_since.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
            let reason = if total.unavailable.is_empty() { "a region has no leader" } else { &total.unavailable };
            return Err(RestoreError::Unavailable(reason.to_owned()));
        }
        backoff.wait().await;
    }
    Ok(total)
}
