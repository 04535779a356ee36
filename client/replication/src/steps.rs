//! The steps that stores run for a replicator: in one region, on a range, and in all regions of a cluster.
//! Each can be repeated, and is fenced by the epoch of the cluster's record.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use nokv_client::jobs::Walk;
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{StandbyChange, StandbyStepRequest, StandbyStepResponse};

use crate::error::{Error, Result};
use crate::ranges::{Range, cut};
use crate::site::{Side, Site};

/// Regions in which one step runs at once.
const REGIONS_AT_ONCE: usize = 32;

/// What the regions reported: a key, and the highest of each timestamp.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) found: Option<Bytes>,
    pub(crate) highest_ts: u64,
    /// Of the history numbers and safe points: a state before it cannot be recovered from the versions.
    pub(crate) intact_from: u64,
    pub(crate) records: u64,
    pub(crate) has_raw_keys: bool,
}

impl Findings {
    fn and(self, other: Findings) -> Findings {
        let (found, highest_ts) = (self.found.or(other.found), self.highest_ts.max(other.highest_ts));
        let (records, has_raw_keys) = (self.records + other.records, self.has_raw_keys || other.has_raw_keys);
        Findings { found, highest_ts, records, has_raw_keys, intact_from: self.intact_from.max(other.intact_from) }
    }
}

impl From<StandbyStepResponse> for Findings {
    fn from(response: StandbyStepResponse) -> Self {
        let intact_from = response.history.max(response.safe_point);
        let StandbyStepResponse { found, highest_ts, records, has_raw_keys, .. } = response;
        Findings { found, highest_ts, intact_from, records, has_raw_keys }
    }
}

impl Site {
    async fn region(&self, bound: &[u8]) -> Result<Arc<Region>> {
        self.client().region_holding(bound).await.map_err(|error| self.error(error))
    }

    /// The first user key behind the region that holds `key`.
    pub(crate) async fn behind_region(&self, key: Bytes) -> Result<Option<Bytes>> {
        Ok(cut(&*self.region(Key::encode(&key).as_encoded()).await?, &[]))
    }

    /// Fills the client's cache of regions.
    pub(crate) async fn look_up_regions(&self) -> Result<()> {
        let mut region = self.region(&[]).await?;
        while !region.end_key.is_empty() {
            region = self.region(&region.end_key).await?;
        }
        Ok(())
    }
}

impl Side<'_> {
    /// A step at the record's epoch.
    pub(crate) fn request(&self, step: Step, range: Range, timestamp: u64) -> StandbyStepRequest {
        StandbyStepRequest {
            cluster_id: self.cluster_id,
            step: step.into(),
            epoch: self.record.epoch,
            start_key: range.start_key,
            end_key: range.end_key,
            timestamp,
            limit: self.site.options.step_keys,
            ..StandbyStepRequest::default()
        }
    }

    async fn send(
        &self,
        bound: &[u8],
        request: impl Fn(&Region) -> StandbyStepRequest,
    ) -> Result<(Arc<Region>, StandbyStepResponse)> {
        let sent = self.site.client().standby_step(bound, request).await;
        let (region, response) = sent.map_err(|error| self.site.error(error))?;
        if response.fenced {
            return Err(Error::Superseded);
        }
        self.site.accepted(&response.code, &response.refused)?;
        Ok((region, response))
    }

    /// Runs a step on the beginning of its range; its changes are sorted by key. The response's `resume_key` is set
    /// unless the whole range is done.
    pub(crate) async fn step_once(&self, request: &StandbyStepRequest) -> Result<StandbyStepResponse> {
        let within = |region: &Region| {
            let mut request = request.clone();
            if let Some(behind) = cut(region, &request.end_key) {
                request.changes.retain(|change| change.key < behind);
                request.end_key = behind;
            }
            request
        };
        let _room = self.site.window.enter(request).await;
        let (region, mut response) = self.send(Key::encode(&request.start_key).as_encoded(), within).await?;
        response.resume_key = response.resume_key.or_else(|| cut(&region, &request.end_key));
        Ok(response)
    }

    /// Runs a step on its whole range, one call after the other, until it finds a key or too high a timestamp.
    pub(crate) async fn step(&self, mut request: StandbyStepRequest) -> Result<Findings> {
        let mut findings = Findings::default();
        loop {
            let mut response = self.step_once(&request).await?;
            let next = response.resume_key.take();
            findings = findings.and(response.into());
            let has_found = findings.found.is_some() || (1..findings.highest_ts).contains(&request.highest_ts);
            let Some(mut next) = next.filter(|_| !has_found) else { return Ok(findings) };
            request.changes.retain(|change| change.key >= next);
            if request.step() == Step::Apply {
                let Some(first) = request.changes.first() else { return Ok(findings) };
                next = first.key.clone();
            }
            request.start_key = next;
        }
    }

    /// Runs a step without changes on all keys.
    pub(crate) async fn step_everywhere(&self, request: StandbyStepRequest) -> Result<Findings> {
        let step = |Range { start_key, end_key }, _| {
            self.step(StandbyStepRequest { start_key, end_key, ..request.clone() }).map_ok(|found| (found, None))
        };
        let walk = Walk::new(vec![Range::default()], REGIONS_AT_ONCE, step);
        walk.divided_by(|key| self.site.behind_region(key)).fold(Findings::default(), Findings::and).await
    }

    /// Writes changes, which are sorted by key.
    pub(crate) async fn apply(&self, changes: &[StandbyChange]) -> Result<()> {
        let limit = self.site.options.step_keys as usize;
        let position = move |key: &Bytes| changes.partition_point(|change| change.key < *key);
        let key_at = move |position: usize| changes.get(position).map(|change| change.key.clone());
        // Every part starts at a change, so that regions without one are skipped.
        let divide = |key: Bytes| async move {
            let behind = self.site.behind_region(key.clone()).await?.map_or(changes.len(), |end| position(&end));
            Ok(key_at(behind.min(position(&key) + limit).max(changes.partition_point(|change| change.key <= key))))
        };
        let step = |part: Range, _| async move {
            let end = if part.end_key.is_empty() { changes.len() } else { position(&part.end_key) };
            for changes in changes.get(position(&part.start_key)..end).unwrap_or_default().chunks(limit) {
                let request = self.request(Step::Apply, part.clone(), 0);
                self.step(StandbyStepRequest { changes: changes.to_vec(), ..request }).await?;
            }
            Ok(((), None))
        };
        let all = Vec::from_iter(key_at(0).map(|start_key| Range { start_key, end_key: Bytes::new() }));
        Walk::<(), Error>::new(all, REGIONS_AT_ONCE, step).divided_by(divide).run().await
    }

    /// Sets the mark of every region.
    pub(crate) async fn mark(&self, state: State, timestamp: u64) -> Result<Findings> {
        self.site.note_change();
        let request = self.request(Step::Mark, Range::default(), timestamp);
        self.step_in_regions(&StandbyStepRequest { state: state.into(), ..request }).await
    }

    /// Runs a step once in every region. It walks by region bounds, since a region of raw keys may hold no user key.
    pub(crate) async fn step_in_regions(&self, request: &StandbyStepRequest) -> Result<Findings> {
        let end_of = |region: Arc<Region>| Some(region.end_key.clone()).filter(|end| !end.is_empty());
        let step = |part: Range, _| async move {
            let (region, response) = self.send(&part.start_key, |_| request.clone()).await?;
            Ok((Findings::from(response), end_of(region)))
        };
        let divide = |bound: Bytes| async move { self.site.region(&bound).await.map(end_of) };
        let walk = Walk::new(vec![Range::default()], REGIONS_AT_ONCE, step).divided_by(divide);
        walk.fold(Findings::default(), Findings::and).await
    }
}
