//! Lists the locks of old transactions in a region, in steps: garbage collection and repair begin with it.
//! What a step leaves out is never left out of the answer.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::{LockInfo, ScanLock, Timestamp};
use nokv_raftstore::RequestContext;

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
        let mut answer = self.response_memory();
        answer.room().await?;
        let view = self.view_to_scan_locks(context, locks.max_ts, (&locks.lower, &locks.upper)).await?;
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
}
