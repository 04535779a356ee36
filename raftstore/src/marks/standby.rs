//! The standby mark: a fence on a whole region, with an epoch. While it is closed, only entries that name its epoch
//! are applied. Every change of state takes a higher epoch, so a merge keeps the mark with the higher one.

use bytes::{Buf, BufMut};
use nokv_engine::failpoint::{self, STANDBY_ACCEPTS_OLD_EPOCH, STANDBY_ACCEPTS_WRITES};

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
    /// The timestamp of the initial copy. Older versions were not copied, so reads below it are refused.
    pub copied_at: u64,
}

impl StandbyMark {
    /// True unless the region refuses clients' writes.
    pub fn is_open(&self) -> bool {
        self.state == StandbyState::Open || failpoint::is_on(STANDBY_ACCEPTS_WRITES)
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
        Self { epoch, state, opened_at, copied_at }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.state as u8);
        [self.epoch, self.opened_at, self.copied_at].into_iter().for_each(|number| out.put_u64_le(number));
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let states = [StandbyState::Open, StandbyState::Draining, StandbyState::Standby];
        let state = *states.get(usize::from(bytes.try_get_u8().ok()?))?;
        let mut number = || bytes.try_get_u64_le().ok();
        Some(Self { state, epoch: number()?, opened_at: number()?, copied_at: number()? })
    }
}

/// Not final: one entry holds the writes of several requests, and the leader tells them apart when they are retried.
fn changed() -> RegionError {
    RegionError::ServerIsBusy { reason: "the replication role of the region has changed".to_owned(), backoff_ms: 1 }
}
