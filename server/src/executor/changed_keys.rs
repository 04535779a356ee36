//! The keys of a range that have changed between two timestamps, for the expiry sweep.
//! A locked key counts as changed, so the caller need not resolve locks to learn that no other key has changed.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, ReadView, SkippingCursor, Wanted};
use nokv_percolator::{Key, Reply, Timestamp};
use nokv_raftstore::{RegionView, RequestContext};

use super::read::clip;
use super::safe_point::check_at_least;
use super::steps::{Step, Steps};
use super::{Authorized, RegionScan, Rejection};

/// A step ends at the first key behind this many records.
const STEP_RECORDS: usize = 8_192;

struct Listing<V> {
    view: RegionView<V>,
    /// What is still to be read.
    rest: RegionScan,
    since: Timestamp,
    step_bytes: usize,
    keys: Vec<Bytes>,
}

impl<V: ReadView> Steps for Listing<V> {
    fn step(&mut self) -> nokv_percolator::Result<Step> {
        let (lower, mut step) = (self.rest.lower.clone(), Step { pairs: 0, bytes: 0, is_last: true });
        if !self.rest.upper.is_empty() && lower >= self.rest.upper {
            return Ok(step);
        }
        let range = KeyRange::new(&lower, &self.rest.upper);
        let mut records = SkippingCursor::open(&self.view.view, range, Wanted::After(self.since.0))?;
        let mut locks = self.view.view.cursor(Cf::Lock, range)?;
        locks.seek_to_first()?;
        let (mut key, mut read) = (Vec::new(), 0);
        while self.keys.len() < self.rest.limit {
            let written = records.item().map(|(versioned, _)| Key::split_ts(versioned)).transpose()?;
            let Some(next) = written.map(|(key, _)| key).into_iter().chain(locks.key()).min() else { break };
            if read >= STEP_RECORDS || step.bytes > self.step_bytes {
                (self.rest.lower, step.is_last) = (Bytes::copy_from_slice(next), false);
                break;
            }
            next.clone_into(&mut key);
            let mut has_changed = locks.key() == Some(key.as_slice());
            if has_changed {
                locks.next()?;
            }
            while let Some((versioned, _)) = records.item() {
                let (encoded, commit_ts) = Key::split_ts(versioned)?;
                if encoded != key.as_slice() {
                    break;
                }
                has_changed |= self.since < commit_ts && commit_ts <= self.rest.read.version;
                read += 1;
                records.advance()?;
            }
            if has_changed {
                self.keys.push(Key::decode_encoded(&key)?.into());
                step.pairs += 1;
                step.bytes += key.len();
            }
        }
        Ok(step)
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// The first keys of a forward scan that may have changed after `since`, and whether the deleted ones are among
    /// them. Garbage collection removes deletions, but never the newest record of a key that exists.
    pub(crate) async fn changed_keys(
        &self,
        context: &RequestContext,
        mut scan: RegionScan,
        since: Timestamp,
    ) -> Result<Reply<(Vec<Bytes>, bool)>, Rejection> {
        let mut answer = self.response_memory().of_scan();
        answer.room().await?;
        let view = match scan.view(self, context).await? {
            Ok(view) => view,
            Err(error) => return Ok(Err(error)),
        };
        let oldest = since.min(scan.read.version);
        let has_deletions = check_at_least(oldest, self.oldest_readable(&view, oldest)?).is_ok();
        (scan.lower, scan.upper) = clip(&scan.lower, &scan.upper, &view.region);
        let steps = Listing { view, rest: scan, since, step_bytes: self.options.read_step_bytes, keys: Vec::new() };
        let listed = self.run_steps(steps, &mut answer).await;
        let mut keys = self.report_missing_value(context.region_id, listed)?.keys;
        answer.finish(keys.last_mut());
        Ok(Ok((keys, has_deletions)))
    }
}
