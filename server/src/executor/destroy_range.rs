//! A range that lies in many regions goes from each of which this store has a replica: where it leads, it deletes;
//! where it follows, it has the leader delete. Asked of every store, the range is gone everywhere, even if regions
//! change leaders, are split or merged meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use nokv_engine::Engine;
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionError, RegionExt as _, RequestContext};
use nokv_transport::RegionId;
use tokio::time::{Instant, sleep};

use super::read::clip;
use super::{DoomedRange, ExecuteError, Executor};

/// Regions whose parts of a range go side by side.
const REGIONS_AT_ONCE: usize = 16;
/// A pause before regions that were moving are asked again.
const PAUSE: Duration = Duration::from_millis(50);

impl<E: Engine> Executor<E> {
    /// Removes a range of transactional keys from every region that has a replica here.
    ///
    /// # Errors
    /// What a region answered to the last try, after `destroy_wait_max` without progress: part of the range may be
    /// left, and asking again goes on from there. See [`ExecuteError`].
    pub async fn destroy_range(&self, range: &DoomedRange) -> Result<(), ExecuteError> {
        let mut deadline = Instant::now() + self.options.destroy_wait_max;
        let mut done: BTreeSet<(RegionId, u64)> = BTreeSet::new();
        loop {
            let regions = self.raftstore.regions().into_iter().map(|status| status.state.region.clone());
            let parts = regions.filter_map(|region| Some((part(range, &region)?, region)));
            let left = parts.filter(|(_, region)| !done.contains(&(region.region_id(), region.epoch().version)));
            let tries = left.map(|(part, region)| async move {
                let gone = self.destroy_within(&region, &part).await;
                (region.region_id(), region.epoch().version, gone)
            });
            let mut tries = stream::iter(tries.collect::<Vec<_>>()).buffer_unordered(REGIONS_AT_ONCE);
            let mut refused = None;
            while let Some((region, version, gone)) = tries.next().await {
                match gone {
                    Ok(()) => {
                        done.insert((region, version));
                        deadline = Instant::now() + self.options.destroy_wait_max;
                    }
                    Err(ExecuteError::Region(error)) if !error.is_read_only() => refused = Some(error),
                    Err(error) => return Err(error),
                }
            }
            match refused {
                None => return Ok(()),
                Some(error) if Instant::now() >= deadline => return Err(error.into()),
                Some(_) => sleep(PAUSE).await,
            }
        }
    }

    async fn destroy_within(&self, region: &Region, part: &DoomedRange) -> Result<(), ExecuteError> {
        // Under the epoch that was looked at: a part that went to another region meanwhile must not count as done.
        let context =
            RequestContext { region_id: region.region_id(), epoch: region.region_epoch, ..RequestContext::default() };
        let Some(leader) = self.raftstore.leader_elsewhere(&context)? else {
            return self.delete_range(&context, part).await;
        };
        let Some(leaders) = self.cluster.leaders.as_ref() else {
            return Err(RegionError::NotLeader { region: context.region_id, leader: Some(leader) }.into());
        };
        Ok(leaders.delete_range(leader, &context, part).await?)
    }
}

/// What of a range is a region's, if anything; its ends are left out where they are those of the region.
fn part(range: &DoomedRange, region: &Region) -> Option<DoomedRange> {
    let (mut lower, mut upper) = clip(&range.lower, &range.upper, region);
    if !upper.is_empty() && lower >= upper {
        return None;
    }
    if lower == region.start_key {
        lower.clear();
    }
    if upper == region.end_key {
        upper.clear();
    }
    Some(DoomedRange { lower, upper, kind: range.kind })
}
