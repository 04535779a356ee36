//! Follows up the replicas in which a request or a check has met a record without its value: logs the keys, and keeps
//! the region reported for as long as it has such a record. Nothing of this is stored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, ReadView as _, Result, ShownKey};
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_proto::version::Feature;
use nokv_raftstore::marks::intersection;
use nokv_raftstore::{RegionExt as _, RegionId};
use slog::error;
use tokio::time::sleep;

use super::Checker;
use super::hash::{RECORD_COST_BYTES, large_value_bytes};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Records at which a search ends. The next one begins when they are all gone.
const RECORDS_MAX: usize = 1_000;

/// The result of a search.
struct Damage {
    region: Arc<Region>,
    /// Keys in `Cf::Write`.
    records: Vec<Vec<u8>>,
}

impl<E: Engine> Checker<E> {
    pub(super) async fn keep_following_missing_values(&self) {
        let mut known = BTreeMap::new();
        loop {
            sleep(LOOK_EVERY).await;
            for region in self.raftstore.digests().regions_missing_values() {
                match self.follow(region, known.remove(&region)).await {
                    Ok(Some(damage)) => drop(known.insert(region, damage)),
                    Ok(None) => self.raftstore.digests().set_missing_values(region, false),
                    // The region stays reported, and a check names the error.
                    Err(_) => {}
                }
            }
        }
    }

    /// The damage that the region has now.
    async fn follow(&self, id: RegionId, known: Option<Damage>) -> Result<Option<Damage>> {
        let region = self.raftstore.region(id).map(|status| status.state.region.clone());
        if let Some(mut known) = known {
            if region.as_ref().is_none_or(|region| region.range() != known.region.range()) {
                self.suspect(known.region.range());
            } else if self.remains(&mut known)? {
                return Ok(Some(known));
            }
        }
        let Some(region) = region else { return Ok(None) };
        let records = self.search(&region).await?;
        if records.is_empty() {
            return Ok(None);
        }
        if self.raftstore.cluster_version().require(Feature::Digest).is_ok() {
            // If this store leads and the others have the values, the result moves the leadership to them.
            let _ = self.check(id, false).await;
        }
        Ok(Some(Damage { region, records }))
    }

    /// Has the regions searched that hold `range` after a split or a merge.
    fn suspect(&self, range: KeyRange<'_>) {
        for status in self.raftstore.regions() {
            if intersection(status.state.region.range(), range).is_some() {
                self.raftstore.digests().set_missing_values(status.state.region.region_id(), true);
            }
        }
    }

    /// True if one of the records still lacks its value.
    fn remains(&self, damage: &mut Damage) -> Result<bool> {
        let view = self.raftstore.engine().view();
        while let Some(key) = damage.records.last() {
            if let Some(record) = view.get(Cf::Write, key)?
                && large_value_bytes(&view, key, &record)?.is_none()
            {
                return Ok(true);
            }
            damage.records.pop();
        }
        Ok(false)
    }

    async fn search(&self, region: &Region) -> Result<Vec<Vec<u8>>> {
        let (view, mut records, mut cost) = (self.raftstore.engine().view(), Vec::new(), 0);
        let mut cursor = view.walk(Cf::Write, region.range())?;
        cursor.seek_to_first()?;
        while let Some((versioned, record)) = cursor.item()
            && records.len() < RECORDS_MAX
        {
            let value_bytes = large_value_bytes(&view, versioned, record)?;
            if value_bytes.is_none() {
                let (key, commit_ts) = Key::split_ts(versioned).unwrap_or_default();
                error!(self.log, "a commit record has no value"; "region" => region.id,
                       "key" => %ShownKey::new(&Key::first_from(key)), "commit_ts" => commit_ts.0);
                records.push(versioned.to_vec());
            }
            cost += (versioned.len() + record.len()) as u64 + value_bytes.unwrap_or(0) + RECORD_COST_BYTES;
            cursor.next()?;
            if cost >= self.options.step_bytes {
                self.pause(std::mem::take(&mut cost)).await;
            }
        }
        Ok(records)
    }
}
