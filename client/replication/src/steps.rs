//! Steps across the regions of a cluster, several regions at once. The work is divided by the cached regions, and each
//! part goes on by keys until it is done, so splits and merges need no pause.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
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
}

impl Findings {
    fn add(&mut self, other: Findings) {
        self.found = self.found.take().or(other.found);
        self.highest_ts = self.highest_ts.max(other.highest_ts);
        self.intact_from = self.intact_from.max(other.intact_from);
    }
}

impl From<StandbyStepResponse> for Findings {
    fn from(response: StandbyStepResponse) -> Self {
        let intact_from = response.history.max(response.safe_point);
        Findings { found: response.found, highest_ts: response.highest_ts, intact_from }
    }
}

impl Site {
    async fn region(&self, bound: &[u8]) -> Result<Arc<Region>> {
        self.client().region_holding(bound).await.map_err(|error| self.error(error))
    }

    /// Shortens `range` to the region in which it begins, and returns the rest.
    pub(crate) async fn split_off(&self, range: &mut Range) -> Result<Option<Range>> {
        let region = self.region(Key::encode(&range.start_key).as_encoded()).await?;
        let Some(behind) = cut(&region, &range.end_key) else { return Ok(None) };
        Ok(Some(Range { start_key: behind.clone(), end_key: std::mem::replace(&mut range.end_key, behind) }))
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
            findings.add(response.into());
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
        let (mut findings, mut rest, mut running) =
            (Findings::default(), Some(Range::default()), FuturesUnordered::new());
        loop {
            while running.len() < REGIONS_AT_ONCE
                && let Some(mut part) = rest.take()
            {
                rest = self.site.split_off(&mut part).await?;
                let Range { start_key, end_key } = part;
                running.push(self.step(StandbyStepRequest { start_key, end_key, ..request.clone() }));
            }
            let Some(part) = running.next().await else { return Ok(findings) };
            findings.add(part?);
        }
    }

    /// Writes changes, which are sorted by key.
    pub(crate) async fn apply(&self, mut changes: &[StandbyChange]) -> Result<()> {
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < REGIONS_AT_ONCE
                && let Some(first) = changes.first()
            {
                let mut range = Range { start_key: first.key.clone(), end_key: Bytes::new() };
                let rest = self.site.split_off(&mut range).await?;
                let count = changes.partition_point(|it| rest.as_ref().is_none_or(|rest| it.key < rest.start_key));
                let (part, behind) = changes.split_at(count.min(self.site.options.step_keys as usize));
                changes = behind;
                let request = self.request(Step::Apply, range, 0);
                running.push(self.step(StandbyStepRequest { changes: part.to_vec(), ..request }));
            }
            let Some(part) = running.next().await else { return Ok(()) };
            part?;
        }
    }

    /// Sets the mark of every region. It walks by region bounds, since a region of raw keys may hold no user key.
    pub(crate) async fn mark(&self, state: State, timestamp: u64) -> Result<Findings> {
        let request =
            StandbyStepRequest { state: state.into(), ..self.request(Step::Mark, Range::default(), timestamp) };
        let (mut findings, mut next, mut running) = (Findings::default(), Some(Bytes::new()), FuturesUnordered::new());
        loop {
            while running.len() < REGIONS_AT_ONCE
                && let Some(start) = next.take()
            {
                let end = self.site.region(&start).await?.end_key.clone();
                next = (!end.is_empty()).then(|| end.clone());
                running.push(self.mark_between(start, end, &request));
            }
            let Some(part) = running.next().await else { return Ok(findings) };
            findings.add(part?);
        }
    }

    async fn mark_between(&self, mut start: Bytes, end: Bytes, request: &StandbyStepRequest) -> Result<Findings> {
        let mut findings = Findings::default();
        loop {
            let (region, response) = self.send(&start, |_| request.clone()).await?;
            findings.add(response.into());
            start = region.end_key.clone();
            if start.is_empty() || (!end.is_empty() && start >= end) {
                return Ok(findings);
            }
        }
    }
}
