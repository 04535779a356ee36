//! The standby mark: a fence on a whole region, with an epoch. While it is closed, only entries that name its epoch
//! are applied. Every change of state takes a higher epoch, so a merge keeps the mark with the higher one.

use bytes::{Buf, BufMut};
use nokv_engine::failpoint::{self, STANDBY_ACCEPTS_OLD_EPOCH, STANDBY_ACCEPTS_WRITES, STANDBY_READS_SKIPPED_VERSIONS};

use crate::RegionError;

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
    /// Reads below it are refused, because versions are missing there. At first the timestamp of the initial copy.
    pub copied_at: u64,
    /// The last sync has skipped the versions between these two timestamps. Reads between them are refused; reads at
    /// the first go on while the sync runs.
    pub skipped: (u64, u64),
}

impl StandbyMark {
    /// True unless the region refuses clients' writes.
    pub fn is_open(&self) -> bool {
        self.state == StandbyState::Open || failpoint::is_on(STANDBY_ACCEPTS_WRITES)
    }

    /// The lowest timestamp from `version` on at which the region has all that a read needs.
    pub fn readable_from(&self, version: u64) -> u64 {
        let (version, (after, until)) = (version.max(self.copied_at), self.skipped);
        if after < version && !failpoint::is_on(STANDBY_READS_SKIPPED_VERSIONS) { version.max(until) } else { version }
    }

    /// The mark after a sync has skipped the versions between two timestamps. It has room for one interval, so of two
    /// separate ones the earlier is given up, with all that lies below it.
    pub(super) fn skip(self, interval: (u64, u64)) -> Self {
        let (earlier, later) = (self.skipped.min(interval), self.skipped.max(interval));
        if earlier.1 <= later.0 {
            Self { copied_at: self.copied_at.max(earlier.1), skipped: later, ..self }
        } else {
            Self { skipped: (earlier.0, earlier.1.max(later.1)), ..self }
        }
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

    pub(super) fn merged(self, other: Self) -> Self {
        let (epoch, state) = (self.epoch, self.state).max((other.epoch, other.state));
        let (opened_at, copied_at) = (self.opened_at.max(other.opened_at), self.copied_at.max(other.copied_at));
        Self { epoch, state, opened_at, copied_at, ..self }.skip(other.skipped)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.state as u8);
        for number in [self.epoch, self.opened_at, self.copied_at, self.skipped.0, self.skipped.1] {
            out.put_u64_le(number);
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let states = [StandbyState::Open, StandbyState::Draining, StandbyState::Standby];
        let state = *states.get(usize::from(bytes.try_get_u8().ok()?))?;
        let mut number = || bytes.try_get_u64_le().ok();
        let (epoch, opened_at, copied_at) = (number()?, number()?, number()?);
        Some(Self { state, epoch, opened_at, copied_at, skipped: (number()?, number()?) })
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
    fn no_skipped_version_is_readable_after_any_syncs_and_merges() {
        let all: Vec<_> = (1..6).flat_map(|after| (after + 1..7).map(move |until| (2 * after, 2 * until))).collect();
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (*a, *b))) {
            for c in all.iter().copied() {
                let synced = StandbyMark::default().skip(a).skip(b);
                let mark = synced.merged(StandbyMark::default().skip(c));
                assert_eq!(mark, synced.skip(c));
                let is_skipped = |version| [a, b, c].iter().any(|(after, until)| *after < version && version < *until);
                let last = a.1.max(b.1).max(c.1);
                assert!((0..14).all(|version| !is_skipped(mark.readable_from(version))), "{a:?} {b:?} {c:?}");
                assert_eq!(mark.readable_from(last), last);
                // Readers are at the resolved timestamp, which the last sync began at.
                assert!(c.0 < a.1.max(b.1) || mark.readable_from(c.0) == c.0, "{a:?} {b:?} {c:?}");
            }
        }
    }
}
