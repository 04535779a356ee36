//! Lists the locks of old transactions in a region, in steps: garbage collection and repair begin with it.
//! What a step leaves out is never left out of the answer.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::{KeyError, LockInfo, ReadPoint, ScanLock, Timestamp};
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionExt as _, RegionView, RequestContext};

use super::read::clip;
use super::{ExecuteError, Executor};

/// The locks of old transactions in a range of one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionLocks {
    /// First key (encoded); empty = from the region's start.
    pub lower: Bytes,
    /// First key behind the range (encoded); empty = up to the region's end.
    pub upper: Bytes,
    /// Locks of transactions up to this start timestamp.
    pub max_ts: Timestamp,
    /// How many at most.
    pub limit: usize,
}

impl<E: Engine> Executor<E> {
    /// The locks of a range in key order, clipped to the region.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn scan_locks(
        &self,
        context: &RequestContext,
        locks: &RegionLocks,
    ) -> Result<Vec<LockInfo>, ExecuteError> {
        let mut answer = self.answer();
        answer.room().await?;
        let view = self.view_of_locks(context, locks).await?;
        let (mut lower, upper) = clip(&locks.lower, &locks.upper, &view.region);
        let mut found: Vec<LockInfo> = Vec::new();
        while found.len() < locks.limit {
            let range = KeyRange::new(&lower, &upper);
            let step = ScanLock { range, max_ts: locks.max_ts, limit: locks.limit - found.len() };
            let part = self.checked(step.execute(&view.view))?;
            answer.add(part.locks.len(), part.locks.iter().map(LockInfo::bytes).sum())?;
            found.extend(part.locks);
            let Some(resume_at) = part.resume_at else { break };
            lower = resume_at.into_encoded();
            tokio::task::yield_now().await;
            answer.room().await?;
        }
        answer.finish(found.last_mut().map(|lock| &mut lock.key));
        Ok(found)
    }

    /// A view as a read at `max_ts` has it: what chooses its own commit timestamp from now on chooses one above that,
    /// and what has chosen one below is in the view.
    async fn view_of_locks(
        &self,
        context: &RequestContext,
        locks: &RegionLocks,
    ) -> Result<RegionView<E::View>, ExecuteError> {
        let first = (!locks.lower.is_empty()).then_some(locks.lower.as_ref());
        // Restore marks are ignored, so that the safe point can rise during a restore.
        let check = |region: &Region| first.map_or(Ok(()), |key| region.check_key(key));
        let max_ts = match self.check_given_out(locks.max_ts).await {
            // Nobody has begun later than that.
            Err(KeyError::NotGivenOut { newest, .. }) => newest,
            _ => locks.max_ts,
        };
        let read = ReadPoint::snapshot(max_ts);
        loop {
            let admitted = self.admit_if(context, check)?;
            let (lower, upper) = clip(&locks.lower, &locks.upper, &admitted.region);
            self.pass(self.checked(self.in_memory_locks.before_scan(&read, KeyRange::new(&lower, &upper)))?).await?;
            let view = self.view(context, []).await?;
            check(&view.region)?;
            // A region that has grown meanwhile has keys that were not looked at: again.
            if view.epoch().version == admitted.region.epoch().version {
                return Ok(view);
            }
        }
    }
}
