//! The standby mark: a fence on a whole region, with an epoch. While it is closed, only entries that name its epoch
//! are applied. Every change of state takes a higher epoch, so a merge keeps the mark with the higher one.

use bytes::{Buf, BufMut};
use nokv_engine::failpoint::{self, STANDBY_ACCEPTS_OLD_EPOCH, STANDBY_ACCEPTS_WRITES, STANDBY_READS_SKIPPED_VERSIONS};

use crate::RegionError;

/// Intervals of skipped versions that a mark keeps apart.
const SKIPPED_MAX: usize = 4;

/// Who may write to a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum StandbyState {
    /// Everybody.
    #[default]
    Open = 0,
    /// Transactions that have their locks already: the cluster is being switched over.
    Draining = 1,
    /// The replicator.
    Standby = 2,
}

/// A region's part in replication between clusters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandbyMark {
    /// Never falls; 0 if the region was never marked.
    pub epoch: u64,
    /// Who may write.
    pub state: StandbyState,
    /// Transactions that started at or below it must not write: a standby gives one timestamp to many readers.
    pub opened_at: u64,
    /// The timestamp of the initial copy. Older versions were not copied, so reads below it are refused.
    pub copied_at: u64,
    /// Pairs of timestamps between which a sync has skipped versions, ascending; unused ones are zero. Reads between
    /// the two are refused. Reads at the first go on while the sync runs.
    pub skipped: [(u64, u64); SKIPPED_MAX],
}

impl StandbyMark {
    /// True unless the region refuses clients' writes.
    pub fn is_open(&self) -> bool {
        self.state == StandbyState::Open || failpoint::is_on(STANDBY_ACCEPTS_WRITES)
    }

    /// The lowest timestamp from `version` on at which the region has all that a read needs.
    pub fn readable_from(&self, version: u64) -> u64 {
        let skipped = self.skipped.iter().filter(|_| !failpoint::is_on(STANDBY_READS_SKIPPED_VERSIONS));
        skipped.fold(version.max(self.copied_at), |at, &(after, until)| if after < at { at.max(until) } else { at })
    }

    /// The mark with more intervals of skipped versions. If there are too many, the oldest are joined.
    pub(crate) fn skip(self, more: &[(u64, u64)]) -> Self {
        let mut all: Vec<_> = self.skipped.iter().chain(more).copied().filter(|(after, until)| after < until).collect();
        all.sort_unstable();
        all.dedup_by(|next, last| {
            let overlaps = next.0 < last.1;
            last.1 = if overlaps { last.1.max(next.1) } else { last.1 };
            overlaps
        });
        let mut skipped = [(0, 0); SKIPPED_MAX];
        let newest = all.iter().skip(all.len().saturating_sub(SKIPPED_MAX));
        skipped.iter_mut().zip(newest).for_each(|(kept, interval)| *kept = *interval);
        skipped[0].0 = all.first().map_or(0, |oldest| oldest.0);
        Self { skipped, ..self }
    }

    /// The mark after setting `state` at `epoch`.
    pub(super) fn set(self, state: StandbyState, epoch: u64, timestamp: u64) -> Result<Self, RegionError> {
        if epoch < self.epoch || epoch == self.epoch && state != self.state {
            return if failpoint::is_on(STANDBY_ACCEPTS_OLD_EPOCH) {
                Ok(Self { state, ..self })
            } else {
                Err(changed())
            };
        }
        let opened_at = if state == StandbyState::Open { self.opened_at.max(timestamp) } else { self.opened_at };
        Ok(Self { epoch, state, opened_at, ..self })
    }

    /// Checks an entry that was proposed under the mark of `epoch`.
    pub(super) fn check_epoch(&self, epoch: u64) -> Result<(), RegionError> {
        if epoch == self.epoch || failpoint::is_on(STANDBY_ACCEPTS_OLD_EPOCH) { Ok(()) } else { Err(changed()) }
    }

    /// Checks an entry that names no epoch.
    pub(crate) fn check_open(&self) -> Result<(), RegionError> {
        if self.is_open() { Ok(()) } else { Err(changed()) }
    }

    pub(crate) fn merged(self, other: Self) -> Self {
        let (epoch, state) = (self.epoch, self.state).max((other.epoch, other.state));
        let (opened_at, copied_at) = (self.opened_at.max(other.opened_at), self.copied_at.max(other.copied_at));
        Self { epoch, state, opened_at, copied_at, ..self }.skip(&other.skipped)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.state as u8);
        let skipped = self.skipped.into_iter().flat_map(|(after, until)| [after, until]);
        [self.epoch, self.opened_at, self.copied_at].into_iter().chain(skipped).for_each(|it| out.put_u64_le(it));
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let states = [StandbyState::Open, StandbyState::Draining, StandbyState::Standby];
        let state = *states.get(usize::from(bytes.try_get_u8().ok()?))?;
        let mut number = || bytes.try_get_u64_le().ok();
        let (epoch, opened_at, copied_at) = (number()?, number()?, number()?);
        let mut skipped = [(0, 0); SKIPPED_MAX];
        for interval in &mut skipped {
            *interval = (number()?, number()?);
        }
        Some(Self { state, epoch, opened_at, copied_at, skipped })
    }
}

/// Not final: one entry holds the writes of several requests, and the leader tells them apart when they are retried.
fn changed() -> RegionError {
    RegionError::ServerIsBusy { reason: "the replication role of the region has changed".to_owned(), backoff_ms: 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_versions_are_never_readable_and_others_are_while_there_is_room() {
        for seed in 0..2_000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut marks, mut syncs) = ([StandbyMark::default(); 2], Vec::new());
            for _ in 0..random.usize(1..10) {
                let (after, side) = (random.u64(1..40), random.usize(..2));
                let sync = (after, after + random.u64(1..6));
                marks[side] = marks[side].skip(&[sync]);
                syncs.push(sync);
            }
            let mark = marks[0].merged(marks[1]);
            let is_skipped = |version| syncs.iter().any(|(after, until)| *after < version && version < *until);
            let (first, last) = syncs.iter().fold((u64::MAX, 0), |all, one| (all.0.min(one.0), all.1.max(one.1)));
            for version in 0..50 {
                let from = mark.readable_from(version);
                assert!(from >= version && !is_skipped(from), "{version} after {syncs:?}: {mark:?}");
                let may_be_refused =
                    is_skipped(version) || syncs.len() > SKIPPED_MAX && first < version && version < last;
                assert!(from == version || may_be_refused, "{version} after {syncs:?}: {mark:?}");
            }
        }
    }
}
