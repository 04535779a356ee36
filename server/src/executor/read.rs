//! Reads: without latches, without a log entry. A long one is done in steps, by what it looks at and not by what it
//! finds, and goes on only where there is memory for what it finds. Scans take their later steps in the read pool.
//! A read waits for no write but those that choose their commit timestamp, came before it and are not applied yet.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, ReadView, reading_together};
use nokv_percolator::{BatchGet, Blocked, Found, Get, KeyError, LockInfo, Pair, ReadPoint, Reply, Scan, Timestamp};
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionError, RegionExt, RegionView, RequestContext};

use super::own_keys::around_own_keys;
use super::read_timestamps::ReadTag;
use super::steps::{Step, Steps};
use super::{ExecuteError, Executor, ReadPurpose};
use crate::response_memory::Growing;
use crate::statistics::KeyKind;

/// A scan of one region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionScan {
    /// First key (encoded); in a reverse scan it may be empty: down to the region's start.
    pub lower: Bytes,
    /// First key behind the range (encoded); empty = up to the region's end. A reverse scan has to name it, but for the
    /// last region.
    pub upper: Bytes,
    /// The point in time.
    pub read: ReadPoint,
    /// How many pairs at most.
    pub limit: usize,
    /// Leave the values out.
    pub key_only: bool,
    /// From the end of the range to its start.
    pub reverse: bool,
}

impl RegionScan {
    fn check(&self, region: &Region) -> Result<(), RegionError> {
        check_outset(region, &self.lower, &self.upper, self.reverse)
    }
}

/// A scan under way.
struct Scanning<V> {
    view: RegionView<V>,
    /// What is still to be read.
    rest: RegionScan,
    /// The range that is read afterwards, if the scan passes over hidden keys.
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
        // A vector that is mostly empty would stay with the response, and is not counted.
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

/// The end from which a scan sets out must be this region's; the other one is clipped to it. Downwards from no key at
/// all is downwards from the last there is, so that is for the last region.
pub(super) fn check_outset(region: &Region, lower: &[u8], upper: &Bytes, reverse: bool) -> Result<(), RegionError> {
    if !reverse {
        return region.check_key(lower);
    }
    let sets_out_inside = !upper.is_empty() && region.check_key(upper).is_ok() && *upper != region.start_key;
    if *upper == region.end_key || sets_out_inside {
        return Ok(());
    }
    Err(RegionError::KeyNotInRegion {
        key: upper.clone(),
        region: region.region_id(),
        start_key: region.start_key.clone(),
        end_key: region.end_key.clone(),
    })
}

impl<E: Engine> Executor<E> {
    /// Reads one key.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn get(&self, context: &RequestContext, command: &Get) -> Result<Reply<Option<Found>>, ExecuteError> {
        self.get_tagged(context, command, ReadTag::default(), ReadPurpose::Use).await
    }

    pub(crate) async fn get_tagged(
        &self,
        context: &RequestContext,
        command: &Get,
        tag: ReadTag,
        purpose: ReadPurpose,
    ) -> Result<Reply<Option<Found>>, ExecuteError> {
        let capped = match self.before_read(context, &command.read).await? {
            Ok(read) => read.map(|read| Box::new(Get { read: *read, ..command.clone() })),
            Err(error) => return Ok(Err(error)),
        };
        let command = capped.as_deref().unwrap_or(command);
        let mut answer = self.answer();
        answer.room().await?;
        let keys = [command.key.as_encoded()];
        let follower = self.follower_view(context, command.read.version, |region| check_all(region, keys)).await?;
        let view = match follower {
            Some(view) => view,
            None => {
                self.admit(context, keys)?;
                self.record_read(keys, command.read.version, tag);
                let blocked = self.checked(self.in_memory_locks.before_get(&command.read, keys))?;
                // Seldom anything is; in a box, so that every other get pays nothing for it.
                if !blocked.is_empty()
                    && let Some(lock) = Box::pin(self.await_release(blocked)).await
                {
                    // A reader of the newest version passes every lock but the first that it is shown.
                    let is_newest = command.read.version == Timestamp::MAX;
                    return if is_newest { Err(write_is_pending().into()) } else { Ok(Err(KeyError::Locked(lock))) };
                }
                self.view(context, keys).await?
            }
        };
        self.check_unfenced(context, purpose).await?;
        if let Err(error) = self.check_read(&view, command.read.version, |it| it.contains(command.key.as_encoded()))? {
            return Ok(Err(error));
        }
        let mut reply = self.noted(context.region_id, self.checked(command.execute(&view.view)))?;
        let (bytes, part) = match &mut reply {
            Ok(Some(found)) => (found.value.len(), Some(&mut found.value)),
            Err(KeyError::Locked(lock)) => (lock.bytes(), Some(&mut lock.key)),
            _ => (0, None),
        };
        answer.add(1, bytes)?;
        answer.finish(part);
        view.load().read(bytes, || keys.into_iter());
        self.note_reads(context, KeyKind::Transactional, keys);
        Ok(reply)
    }

    /// Reads several keys of one region.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn batch_get(
        &self,
        context: &RequestContext,
        command: &BatchGet,
    ) -> Result<Reply<Vec<Pair>>, ExecuteError> {
        self.batch_get_tagged(context, command, ReadTag::default(), ReadPurpose::Use).await
    }

    pub(crate) async fn batch_get_tagged(
        &self,
        context: &RequestContext,
        command: &BatchGet,
        tag: ReadTag,
        purpose: ReadPurpose,
    ) -> Result<Reply<Vec<Pair>>, ExecuteError> {
        let capped = match self.before_read(context, &command.read).await? {
            Ok(read) => read.map(|read| Box::new(BatchGet { read: *read, ..command.clone() })),
            Err(error) => return Ok(Err(error)),
        };
        let command = capped.as_deref().unwrap_or(command);
        let keys = || command.keys.iter().map(|key| key.as_encoded());
        let mut answer = self.answer();
        answer.room().await?;
        let follower = self.follower_view(context, command.read.version, |region| check_all(region, keys())).await?;
        let view = match follower {
            Some(view) => view,
            None => {
                self.admit(context, keys())?;
                self.record_read(keys(), command.read.version, tag);
                self.pass(self.checked(self.in_memory_locks.before_get(&command.read, keys()))?).await?;
                self.view(context, keys()).await?
            }
        };
        self.check_unfenced(context, purpose).await?;
        if let Err(error) = self.check_read(&view, command.read.version, |it| keys().any(|key| it.contains(key)))? {
            return Ok(Err(error));
        }
        let mut pairs = Vec::new();
        let mut from = 0;
        loop {
            let step = reading_together(|| command.step(&view.view, from, self.options.read_step_bytes));
            let step = self.noted(context.region_id, self.checked(step))?;
            answer.add(step.pairs.len(), step.pairs.iter().map(Pair::bytes).sum())?;
            pairs.extend(step.pairs);
            let Some(resume_at) = step.resume_at else { break };
            from = resume_at;
            tokio::task::yield_now().await;
            answer.room().await?;
        }
        view.load().read(answer.bytes(), keys);
        self.note_reads(context, KeyKind::Transactional, keys());
        answer.finish(pairs.last_mut().map(|pair| &mut pair.key));
        Ok(Ok(pairs))
    }

    /// Reads a range, clipped to the region.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn scan(&self, context: &RequestContext, scan: &RegionScan) -> Result<Reply<Vec<Pair>>, ExecuteError> {
        self.scan_hiding(context, scan, false, Timestamp::ZERO).await
    }

    pub(super) async fn scan_hiding(
        &self,
        context: &RequestContext,
        scan: &RegionScan,
        hides_own_keys: bool,
        export_ts: Timestamp,
    ) -> Result<Reply<Vec<Pair>>, ExecuteError> {
        let capped = match self.before_read(context, &scan.read).await? {
            Ok(read) => read.map(|read| Box::new(RegionScan { read: *read, ..scan.clone() })),
            Err(error) => return Ok(Err(error)),
        };
        let scan = capped.as_deref().unwrap_or(scan);
        let mut answer = self.answer().of_scan();
        answer.room().await?;
        let view = self.view_of_scan(context, scan).await?;
        self.check_unfenced(context, ReadPurpose::of(export_ts)).await?;
        if let Err(error) = self.check_scan(&view, scan.read.version, KeyRange::new(&scan.lower, &scan.upper))? {
            return Ok(Err(error));
        }
        if let Err(error) = self.check_export(&view, scan, export_ts)? {
            return Ok(Err(error));
        }
        let (mut range, mut then) = (clip(&scan.lower, &scan.upper, &view.region), None);
        if hides_own_keys {
            let mut parts = around_own_keys(&range.0, &range.1);
            if !scan.reverse {
                parts.reverse();
            }
            let Some(first) = parts.pop() else { return Ok(Ok(Vec::new())) };
            (range, then) = (first, parts.pop());
        }
        let rest = RegionScan { lower: range.0, upper: range.1, read: scan.read.clone(), ..*scan };
        let steps = Scanning { view, rest, then, step_bytes: self.options.read_step_bytes, pairs: Vec::new() };
        let scanned = self.run_steps(steps, &mut answer).await;
        let Scanning { view, rest, mut pairs, .. } = self.noted(context.region_id, scanned)?;
        let set_out = if scan.reverse { &rest.upper } else { &rest.lower };
        view.load().scanned(pairs.len(), answer.bytes(), set_out);
        answer.finish(pairs.last_mut().map(|pair| &mut pair.key));
        Ok(Ok(pairs))
    }

    /// The view from which this replica may serve a scan, as the leader or as a follower.
    pub(super) async fn view_of_scan(
        &self,
        context: &RequestContext,
        scan: &RegionScan,
    ) -> Result<RegionView<E::View>, ExecuteError> {
        let view = match self.follower_view(context, scan.read.version, |region| scan.check(region)).await? {
            Some(view) => view,
            None => self.view_to_scan(context, scan).await?,
        };
        view.check_open(KeyRange::new(&scan.lower, &scan.upper))?;
        Ok(view)
    }

    /// An answer to be filled, step by step.
    pub(super) fn answer(&self) -> Growing {
        Growing::new(self.options.answer_bytes_max).small_if(self.is_memory_short())
    }

    /// A view of the region, taken after waiting for the in-memory locks that matter to it.
    pub(super) async fn view_to_scan(
        &self,
        context: &RequestContext,
        scan: &RegionScan,
    ) -> Result<RegionView<E::View>, ExecuteError> {
        loop {
            let admitted = self.admit_if(context, |region| scan.check(region))?;
            let (lower, upper) = clip(&scan.lower, &scan.upper, &admitted.region);
            let range = KeyRange::new(&lower, &upper);
            self.read_timestamps.note_range(context.region_id, range, self.read_at(scan.read.version));
            self.pass(self.checked(self.in_memory_locks.before_scan(&scan.read, range))?).await?;
            let view = self.view(context, []).await?;
            // A region that has grown meanwhile has keys that were not looked at: again.
            if view.epoch().version == admitted.region.epoch().version {
                return Ok(view);
            }
        }
    }

    /// Waits until what is in the way is applied or given up.
    pub(super) async fn pass(&self, blocked: Vec<Blocked>) -> Result<(), RegionError> {
        if blocked.is_empty() {
            return Ok(());
        }
        match Box::pin(self.await_release(blocked)).await {
            None => Ok(()),
            Some(_) => Err(write_is_pending()),
        }
    }

    /// As [`Executor::pass`]; returns a lock that is still in the way at the deadline.
    async fn await_release(&self, blocked: Vec<Blocked>) -> Option<LockInfo> {
        let deadline = tokio::time::Instant::now() + self.options.in_memory_lock_wait_max;
        for Blocked { lock, gone } in blocked {
            if tokio::time::timeout_at(deadline, gone).await.is_err() {
                return Some(lock);
            }
        }
        None
    }
}

fn write_is_pending() -> RegionError {
    let reason = "timed out waiting for a pending write that this read may depend on".to_owned();
    RegionError::ServerIsBusy { reason, backoff_ms: 100 }
}

fn check_all<'k>(region: &Region, keys: impl IntoIterator<Item = &'k [u8]>) -> Result<(), RegionError> {
    keys.into_iter().try_for_each(|key| region.check_key(key))
}

/// The part of the range that is the region's.
pub(super) fn clip(lower: &Bytes, upper: &Bytes, region: &Region) -> (Bytes, Bytes) {
    let lower = lower.max(&region.start_key).clone();
    let upper = match (upper.is_empty(), region.end_key.is_empty()) {
        (true, _) => region.end_key.clone(),
        (false, true) => upper.clone(),
        (false, false) => upper.min(&region.end_key).clone(),
    };
    (lower, upper)
}
