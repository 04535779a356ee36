//! Transactional reads: Get, BatchGet and Scan. A read takes no latch and writes no log entry. A long read runs in
//! bounded steps, and each step waits for memory for its results. Later steps of a scan use the read pool.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, ReadView, reading_together};
use nokv_percolator::{BatchGet, Found, Get, KeyError, Pair, ReadPoint, Reply, Scan, Timestamp, last_write};
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionError, RegionExt, RegionView, RequestContext};

use super::admission::ReadKeys;
use super::own_keys::around_own_keys;
use super::steps::{Step, Steps};
use super::{Authorized, ClientKind, Executor, Rejection};
use crate::response_memory::Growing;
use crate::statistics::KeyKind;

/// A scan of one region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionScan {
    /// The encoded lower bound, inclusive. In a reverse scan, an empty bound stands for the region's start.
    pub lower: Bytes,
    /// The encoded upper bound, exclusive. An empty bound stands for the region's end; a reverse scan may leave the
    /// bound empty only in the last region.
    pub upper: Bytes,
    /// The timestamp and the isolation level.
    pub read: ReadPoint,
    /// The maximum number of pairs.
    pub limit: usize,
    /// Omit the values.
    pub key_only: bool,
    /// Scan from the end of the range to its start.
    pub reverse: bool,
}

impl RegionScan {
    /// Takes the read view for this scan. A standby may lower the scan's timestamp.
    pub(super) async fn view<E: Engine>(
        &mut self,
        executor: &Authorized<'_, E>,
        context: &RequestContext,
    ) -> Result<Reply<RegionView<E::View>>, Rejection> {
        let keys = ReadKeys::Range { lower: &self.lower, upper: &self.upper, reverse: self.reverse };
        executor.view_to_read(context, &mut self.read, keys).await
    }
}

/// A scan in progress.
struct Scanning<V> {
    view: RegionView<V>,
    /// The part that remains to be read.
    rest: RegionScan,
    /// The range to scan after `rest`. Set if NoKV's reserved keys, which the scan skips, split the range in two.
    then: Option<(Bytes, Bytes)>,
    step_bytes: usize,
    pairs: Vec<Pair>,
}

impl<V: ReadView> Steps for Scanning<V> {
    fn step(&mut self) -> nokv_percolator::Result<Step> {
        let RegionScan { lower, upper, read, limit, key_only, reverse } = &mut self.rest;
        let step = Scan {
            range: KeyRange::new(lower, upper),
            read: read.clone(),
            limit: *limit,
            bytes_max: self.step_bytes,
            key_only: *key_only,
            reverse: *reverse,
        };
        let part = step.execute(&self.view.view)?;
        let (pairs, bytes) = (part.pairs.len(), part.pairs.iter().map(Pair::bytes).sum());
        // Reuse the step's vector only if it is at least half full: the memory limits do not count spare capacity.
        if self.pairs.is_empty() && pairs >= part.pairs.capacity() / 2 {
            self.pairs = part.pairs;
        } else {
            self.pairs.extend(part.pairs);
        }
        *limit -= pairs;
        let mut is_last = false;
        if let Some(resume_at) = part.resume_at {
            *(if *reverse { upper } else { lower }) = resume_at.into_encoded();
        } else if let Some(then) = self.then.take().filter(|_| *limit > 0) {
            (*lower, *upper) = then;
        } else {
            is_last = true;
        }
        Ok(Step { pairs, bytes, is_last })
    }
}

/// Checks that a scan starts in `region`. A reverse scan without an upper bound starts in the last region.
pub(super) fn check_scan_start(region: &Region, lower: &[u8], upper: &Bytes, reverse: bool) -> Result<(), RegionError> {
    if !reverse {
        return region.check_key(lower);
    }
    let starts_inside = !upper.is_empty() && region.check_key(upper).is_ok() && *upper != region.start_key;
    if *upper == region.end_key || starts_inside {
        return Ok(());
    }
    Err(RegionError::KeyNotInRegion {
        key: upper.clone(),
        region: region.region_id(),
        start_key: region.start_key.clone(),
        end_key: region.end_key.clone(),
    })
}

impl<E: Engine> Authorized<'_, E> {
    /// Reads one key. If `deleted_after` is not zero, a deletion after that timestamp is returned as an empty value.
    pub(crate) async fn read_key(
        &self,
        context: &RequestContext,
        Get { key, mut read }: Get,
        deleted_after: Timestamp,
    ) -> Result<Reply<Option<Found>>, Rejection> {
        self.prefetch_values(std::slice::from_ref(&key), &read).await;
        let mut response = self.response_memory();
        response.room().await?;
        let view = match self.view_to_read(context, &mut read, ReadKeys::One(&key)).await? {
            Ok(view) => view,
            Err(error) => return Ok(Err(error)),
        };
        let command = Get { key, read };
        let mut reply = self.report_missing_value(context.region_id, self.checked(command.execute(&view.view)))?;
        if matches!(reply, Ok(None)) && !deleted_after.is_zero() {
            reply = self.find_deletion(&view, &command, deleted_after)?;
        }
        let (bytes, part) = match &mut reply {
            Ok(Some(found)) => (found.value.len(), Some(&mut found.value)),
            Err(KeyError::Locked(lock)) => (lock.bytes(), Some(&mut lock.key)),
            _ => (0, None),
        };
        response.add(1, bytes)?;
        response.finish(part);
        let keys = [command.key.as_encoded()];
        view.load().read(bytes, || keys.into_iter());
        self.note_reads(context, KeyKind::Transactional, keys);
        Ok(reply)
    }

    fn find_deletion(
        &self,
        view: &RegionView<E::View>,
        get: &Get,
        after: Timestamp,
    ) -> Result<Reply<Option<Found>>, Rejection> {
        if let Err(error) = self.check_versions(view, after.min(get.read.version), ReadKeys::One(&get.key))? {
            return Ok(Err(error));
        }
        let written = self.checked(last_write(&view.view, &get.key, get.read.version))?;
        Ok(Ok(written.filter(|at| *at > after).map(|commit_ts| Found { value: Bytes::new(), commit_ts })))
    }

    /// Reads several keys of one region.
    pub(crate) async fn read_keys(
        &self,
        context: &RequestContext,
        mut command: BatchGet,
    ) -> Result<Reply<Vec<Pair>>, Rejection> {
        self.prefetch_values(&command.keys, &command.read).await;
        let mut response = self.response_memory();
        response.room().await?;
        let view = match self.view_to_read(context, &mut command.read, ReadKeys::Many(&command.keys)).await? {
            Ok(view) => view,
            Err(error) => return Ok(Err(error)),
        };
        let (mut pairs, mut from) = (Vec::new(), 0);
        loop {
            let step = reading_together(|| command.step(&view.view, from, self.options.read_step_bytes));
            let step = self.report_missing_value(context.region_id, self.checked(step))?;
            response.add(step.pairs.len(), step.pairs.iter().map(Pair::bytes).sum())?;
            pairs.extend(step.pairs);
            let Some(resume_at) = step.resume_at else { break };
            from = resume_at;
            tokio::task::yield_now().await;
            response.room().await?;
        }
        let keys = || command.keys.iter().map(|key| key.as_encoded());
        view.load().read(response.bytes(), keys);
        self.note_reads(context, KeyKind::Transactional, keys());
        response.finish(pairs.last_mut().map(|pair| &mut pair.key));
        Ok(Ok(pairs))
    }

    /// Reads the region's part of a range. Only NoKV's Rust client sees NoKV's reserved keys; see `own_keys.rs`.
    pub(crate) async fn read_range(
        &self,
        context: &RequestContext,
        mut scan: RegionScan,
    ) -> Result<Reply<Vec<Pair>>, Rejection> {
        let mut response = self.response_memory().of_scan();
        response.room().await?;
        let view = match scan.view(self, context).await? {
            Ok(view) => view,
            Err(error) => return Ok(Err(error)),
        };
        let (mut range, mut then) = (clip(&scan.lower, &scan.upper, &view.region), None);
        if self.request.client != ClientKind::Own {
            let mut parts = around_own_keys(&range.0, &range.1);
            if !scan.reverse {
                parts.reverse();
            }
            let Some(first) = parts.pop() else { return Ok(Ok(Vec::new())) };
            (range, then) = (first, parts.pop());
        }
        let rest = RegionScan { lower: range.0, upper: range.1, ..scan };
        self.prefetch_scan(&rest).await;
        response.room().await?;
        let steps = Scanning { view, rest, then, step_bytes: self.options.read_step_bytes, pairs: Vec::new() };
        let scanned = self.run_steps(steps, &mut response).await;
        let Scanning { view, rest, mut pairs, .. } = self.report_missing_value(context.region_id, scanned)?;
        view.load().scanned(pairs.len(), response.bytes(), if rest.reverse { &rest.upper } else { &rest.lower });
        response.finish(pairs.last_mut().map(|pair| &mut pair.key));
        Ok(Ok(pairs))
    }
}

impl<E: Engine> Executor<E> {
    /// Creates the tracker that counts a new response's memory against the limits.
    pub(super) fn response_memory(&self) -> Growing {
        Growing::new(self.options.answer_bytes_max).small_if(self.is_memory_short())
    }
}

/// The part of a range that is within `region`.
pub(super) fn clip(lower: &Bytes, upper: &Bytes, region: &Region) -> (Bytes, Bytes) {
    let lower = lower.max(&region.start_key).clone();
    let upper = match (upper.is_empty(), region.end_key.is_empty()) {
        (true, _) => region.end_key.clone(),
        (false, true) => upper.clone(),
        (false, false) => upper.min(&region.end_key).clone(),
    };
    (lower, upper)
}
