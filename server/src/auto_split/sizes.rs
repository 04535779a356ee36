//! Counts the sizes of this store's replicas, and stores them across restarts.
//!
//! The engine's estimate of a range is no substitute for a count. It is in compressed bytes, and does not know which
//! keys the blob files belong to, so a full region can look empty and be merged with its neighbours.
//!
//! Invariant: a replica is counted only after a change, and counting takes about a fifth of the time at most.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, ReadView as _, WriteBatch};
use nokv_proto::metapb::Region;
use nokv_proto::version::Feature;
use nokv_raftstore::split_keys::find_split_keys;
use nokv_raftstore::{Raftstore, RegionExt as _, RegionId, RegionSize, RegionStatus, Role, SizeLimits, StoreError};
use tokio::time::Instant;

use super::blocking;

/// The first byte of a record's key in [`Cf::Raft`], and the first byte of its value.
const RECORD_KIND: u8 = 0x1c;
const RECORD_FORMAT: u8 = 1;
/// The time between two counts of a replica that has changed much, and of a replica that has changed little.
const RECOUNT_AFTER: Duration = Duration::from_mins(10);
const RECOUNT_LITTLE_AFTER: Duration = Duration::from_hours(7 * 24);
/// A count ends at this size, so that a store without automatic splits does not read for hours.
const COUNTED_MAX: RegionSize = RegionSize { bytes: 2 << 30, records: 20_000_000 };
/// The growth of a small replica after which its size is stored again.
const UNSTORED_BYTES_MAX: u64 = 1 << 20;
const UNSTORED_RECORDS_MAX: u64 = 256;
/// A leader waits a second for each this many bytes between two counts, even if it deletes ranges all the time.
const COUNTED_BYTES_PER_SECOND: u64 = 4 << 20;

/// What is stored about a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Record {
    /// The version of the region's epoch.
    version: u64,
    /// The result of the last count, plus everything written since.
    size: RegionSize,
    /// The records at the last count, plus one. Zero if the size is a guess.
    counted_records: u64,
}

#[derive(Debug)]
struct Replica {
    /// As [`Record::counted_records`].
    counted_records: u64,
    /// The time of the last count, or of the first look at the replica.
    counted_at: Instant,
    stored: Option<Record>,
}

/// The state of the counts of all replicas.
#[derive(Debug)]
pub(super) struct Sizes<E: Engine> {
    raftstore: Raftstore<E>,
    replicas: BTreeMap<RegionId, Replica>,
    is_loaded: bool,
}

impl<E: Engine> Sizes<E> {
    pub(super) fn new(raftstore: Raftstore<E>) -> Self {
        Self { raftstore, replicas: BTreeMap::new(), is_loaded: false }
    }

    /// Counts the replicas that are due, leaders first, until `budget` has passed. Until its turn comes, a replica of
    /// unknown size is taken to have the size `full`, so that placement does not merge it.
    pub(super) async fn refresh(&mut self, budget: Duration, full: RegionSize) -> Result<(), StoreError> {
        if !std::mem::replace(&mut self.is_loaded, true) {
            self.load().await?;
        }
        let (mut regions, began, mut outcome) = (self.raftstore.regions(), Instant::now(), Ok(()));
        regions.sort_by_key(|status| status.state.role != Role::Leader);
        for status in regions {
            let region = &status.state.region;
            if self.is_due(&status) && began.elapsed() <= budget {
                let counted = self.count(region).await;
                // After a failure, the next attempt waits until the replica has changed.
                self.set(region, *counted.as_ref().unwrap_or(&status.size.unwrap_or(full)));
                outcome = outcome.and(counted.map(drop));
            } else if status.size.is_none() {
                self.raftstore.correct_size(region.region_id(), region.epoch(), full);
            }
        }
        outcome.and(self.store().await)
    }

    /// Records the result of a count.
    pub(super) fn set(&mut self, region: &Region, size: RegionSize) {
        self.raftstore.correct_size(region.region_id(), region.epoch(), size);
        let now = self.raftstore.region(region.region_id());
        let has_same_range = now.is_some_and(|now| now.state.region.epoch().version == region.epoch().version);
        let replica = self.replica(region.region_id());
        replica.counted_records = if has_same_range { size.records + 1 } else { 0 };
        replica.counted_at = Instant::now();
    }

    fn replica(&mut self, region: RegionId) -> &mut Replica {
        self.replicas.entry(region).or_insert_with(|| Replica {
            counted_records: 0,
            counted_at: Instant::now(),
            stored: None,
        })
    }

    /// Followers count late, because only the leader's size is reported, and a growing region soon splits again.
    fn is_due(&mut self, status: &RegionStatus) -> bool {
        let region = status.state.region.region_id();
        let needs_count = self.raftstore.take_size_needs_count(region);
        let replica = self.replica(region);
        if needs_count || status.size.is_none() {
            replica.counted_records = 0;
        }
        let Some(size) = status.size else { return true };
        // Overwrites and deletions add to the size, so they are noticed too.
        let written = (size.records + 1).saturating_sub(replica.counted_records);
        let wait = match written {
            0 => return false,
            _ if replica.counted_records == 0 && status.state.role == Role::Leader => {
                Duration::from_secs(size.bytes / COUNTED_BYTES_PER_SECOND)
            }
            _ if written >= replica.counted_records / 2 => RECOUNT_AFTER,
            _ => RECOUNT_LITTLE_AFTER,
        };
        replica.counted_at.elapsed() >= wait
    }

    async fn count(&self, region: &Region) -> Result<RegionSize, StoreError> {
        let (engine, region) = (self.raftstore.engine().clone(), region.clone());
        blocking(move || {
            let limits = SizeLimits { max: COUNTED_MAX, target: COUNTED_MAX, split_keys_max: 0 };
            let size = find_split_keys(&engine.view(), &region, &limits, |_, key| Some(key))?.walked;
            if !limits.exceeded_by(size) {
                return Ok(size);
            }
            let estimate = engine.estimate(region.range())?;
            Ok(RegionSize { bytes: size.bytes.max(estimate.bytes), records: size.records.max(estimate.records) })
        })
        .await
    }

    async fn load(&mut self) -> Result<(), StoreError> {
        let view = self.raftstore.engine().view();
        let records = blocking(move || {
            let mut cursor = view.cursor(Cf::Raft, KeyRange::new(&[RECORD_KIND], &[RECORD_KIND + 1]))?;
            let mut records = Vec::new();
            cursor.seek_to_first()?;
            while let Some((key, value)) = cursor.item() {
                records.extend(Record::decode(key, value));
                cursor.next()?;
            }
            Ok(records)
        });
        for (id, record) in records.await? {
            self.replica(id).stored = Some(record);
            let is_current = |status: &RegionStatus| status.state.region.epoch().version == record.version;
            if let Some(status) = self.raftstore.region(id).filter(is_current) {
                self.raftstore.correct_size(id, status.state.region.epoch(), record.size);
                // The last writes before a stop are not stored. They matter most where the region looks empty.
                let is_trusted = record.size.bytes > UNSTORED_BYTES_MAX;
                self.replica(id).counted_records = if is_trusted { record.counted_records } else { 0 };
            }
        }
        Ok(())
    }

    /// Writes the records that are out of date, and deletes those of removed replicas. Does nothing during a write
    /// stall, and does not sync: an old record only makes a size less exact.
    async fn store(&mut self) -> Result<(), StoreError> {
        let is_enabled = self.raftstore.cluster_version().require(Feature::RegionSizes).is_ok();
        let (mut batch, mut changes) = (WriteBatch::new(), Vec::new());
        self.replicas.retain(|id, replica| {
            let Some(status) = self.raftstore.region(*id) else {
                if replica.stored.is_some() {
                    batch.delete(Cf::Raft, &key_of(*id));
                    changes.push((*id, None));
                }
                return replica.stored.is_some();
            };
            let (version, counted_records) = (status.state.region.epoch().version, replica.counted_records);
            let record = status.size.filter(|_| is_enabled).map(|size| Record { version, size, counted_records });
            if let Some(record) = record.filter(|new| !replica.stored.is_some_and(|old| old.is_close_to(new))) {
                batch.put(Cf::Raft, &key_of(*id), &record.encode());
                changes.push((*id, Some(record)));
            }
            true
        });
        let engine = self.raftstore.engine().clone();
        if !batch.is_empty() && blocking(move || Ok(engine.try_write(&batch)?)).await? {
            changes.into_iter().for_each(|(id, record)| self.replica(id).stored = record);
        }
        Ok(())
    }
}

/// Decodes the value of a size record and encodes it again, for the fuzzer.
#[doc(hidden)]
pub fn recode_size_record(value: &[u8]) -> Option<Vec<u8>> {
    Record::decode(&key_of(RegionId(1)), value).map(|(_, record)| record.encode())
}

fn key_of(region: RegionId) -> Vec<u8> {
    [[RECORD_KIND].as_slice(), &region.0.to_be_bytes()].concat()
}

impl Record {
    /// True if `new` differs only by a growth of at most a sixteenth, or by a small growth.
    fn is_close_to(&self, new: &Self) -> bool {
        let growth_max = (self.size.bytes / 16).max(UNSTORED_BYTES_MAX);
        (self.version, self.counted_records) == (new.version, new.counted_records)
            && self.size.bytes.abs_diff(new.size.bytes) <= growth_max
            && self.size.records.abs_diff(new.size.records) <= (self.size.records / 16).max(UNSTORED_RECORDS_MAX)
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = vec![RECORD_FORMAT];
        for number in [self.version, self.size.bytes, self.size.records, self.counted_records] {
            value.put_u64_le(number);
        }
        value
    }

    /// Returns `None` if the record is invalid. Its replica is then counted again.
    fn decode(key: &[u8], value: &[u8]) -> Option<(RegionId, Self)> {
        let region = u64::from_be_bytes(key.strip_prefix(&[RECORD_KIND])?.try_into().ok()?);
        let mut rest = value.strip_prefix(&[RECORD_FORMAT])?;
        // The bound keeps the sums of sizes from overflowing.
        let mut next = || rest.try_get_u64_le().ok().filter(|number| *number < 1 << 48);
        let (version, size) = (next()?, RegionSize { bytes: next()?, records: next()? });
        Some((RegionId(region), Self { version, size, counted_records: next()? }))
    }
}
