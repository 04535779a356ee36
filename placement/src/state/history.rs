//! The cluster's histories, and the named snapshots that did not survive one. See `docs/design/copies.md`.
//!
//! A history is begun in the batch of the change that causes it. Only the leader knows the time, so it dates the
//! history before it proposes that batch, or when it finds one that an offline command has begun.
//!
//! A new leader of placement continues the history only if its process received entries in the previous leader's term
//! or earlier, and has not been without a leader for 15 seconds since. Starting from old disks restarts the processes,
//! so a cluster on old disks always begins a new history.

use std::collections::BTreeMap;

use nokv_engine::WriteBatch;
use nokv_proto::history::{Cause, HISTORIES_MAX, History, Lineage, Position};
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::version::Feature;
use prost::Message;

use super::State;
use super::records::Records;
use crate::clock::LOGICAL_BITS;

/// The branch of a history that has all of its parent, until it is dated.
const NO_LOSS: u64 = u64::MAX;

/// The stored form.
#[derive(Clone, PartialEq, Message)]
pub(super) struct HistoryRecord {
    /// Its `receipts` are overridden by a record of their own, which is written far more often.
    #[prost(message, required, tag = "1")]
    pub(super) lineage: Lineage,
    /// The cause for each snapshot that has ended.
    #[prost(btree_map = "string, int32", tag = "2")]
    ended_snapshots: BTreeMap<String, i32>,
    /// Of a standby whose primary has lost data: the resolved timestamp from which it lacks that data too; or 0.
    #[prost(uint64, tag = "3")]
    loses_from_ts: u64,
    /// The history in which this cluster last chose the id of a keyspace; 0 if it never has.
    #[prost(fixed64, tag = "4")]
    keyspace_history: u64,
    /// Some region has not been reported since stores returned from old disks.
    #[prost(bool, tag = "5")]
    pub(super) doubts_regions: bool,
    /// A store that has shown a receipt which placement has forgotten.
    #[prost(uint64, optional, tag = "6")]
    pub(super) newer_store: Option<u64>,
    /// The raft term of the last leader that has begun or continued a history; 0 if it is unknown.
    #[prost(uint64, tag = "9")]
    term: u64,
}

#[doc(hidden)]
impl State {
    /// The cluster's histories; none below cluster version 0.4.
    pub fn lineage(&self) -> &Lineage {
        &self.history.lineage
    }

    /// No timestamp above it has been allocated.
    pub fn horizon_ts(&self) -> u64 {
        match self.replication.role() {
            Role::Standby => self.replication.highest_ts,
            _ => (self.timestamp_bound_ms << LOGICAL_BITS).saturating_sub(1),
        }
    }

    /// What has removed or replaced versions that the snapshot `name` read.
    pub fn snapshot_ended_by(&self, name: &str) -> Option<Cause> {
        Cause::try_from(*self.history.ended_snapshots.get(name)?).ok()
    }

    /// Begins the history of a new leader, before it raises the timestamp bound, or the cluster's first.
    pub fn begin_term(&mut self, random: u64, batch: &mut WriteBatch) {
        let cause = if self.lineage().current() == 0 { Cause::Created } else { Cause::Election };
        if self.cluster_version().enables(Feature::Histories) {
            self.push_history(History { id: random.max(1), ..self.next_history(cause, self.horizon_ts()) }, batch);
        }
    }

    /// Stores the term of a new leader, and returns that of the previous one.
    pub fn replace_term(&mut self, term: u64, batch: &mut WriteBatch) -> u64 {
        let previous = std::mem::replace(&mut self.history.term, term);
        Records(batch).history(&self.history);
        previous
    }

    /// Dates the histories that have just begun. `next_ts` returns the lowest timestamp that is yet to be allocated.
    pub fn date_histories(&mut self, next_ts: impl FnOnce() -> u64, batch: &mut WriteBatch) {
        if self.lineage().histories.last().is_none_or(|last| last.begin_ts != 0) {
            return;
        }
        let begin_ts = if self.replication.role() == Role::Standby { self.horizon_ts() + 1 } else { next_ts() };
        for history in self.history.lineage.histories.iter_mut().filter(|it| it.begin_ts == 0) {
            history.begin_ts = begin_ts;
            if history.cause() == Cause::Created || history.branch_ts == NO_LOSS {
                history.branch_ts = begin_ts.saturating_sub(1);
            }
        }
        Records(batch).history(&self.history);
    }

    /// Raises the counter of receipts.
    pub fn issue_receipt(&mut self, batch: &mut WriteBatch) {
        if self.lineage().current() != 0 {
            self.history.lineage.receipts += 1;
            Records(batch).receipts(self.history.lineage.receipts);
        }
    }

    /// Raises the counter of receipts to the last timestamp before `next_ts`, if `batch` is written anyway.
    pub fn date_receipts(&mut self, next_ts: u64, batch: &mut WriteBatch) {
        let is_standby = self.replication.role() == Role::Standby;
        let last_ts = if is_standby { self.horizon_ts() } else { next_ts.saturating_sub(1) };
        if !batch.is_empty() && self.lineage().current() != 0 && self.lineage().receipts < last_ts {
            self.history.lineage.receipts = last_ts;
            Records(batch).receipts(last_ts);
        }
    }

    /// Writes the lineage of the cluster `cluster_id`, which is salvaged from this one.
    pub fn salvage_history(mut self, cluster_id: u64, random: u64, has_lost_keys: bool, batch: &mut WriteBatch) {
        (self.history.term, self.history.newer_store) = (0, None);
        // Only those that are left end.
        self.snapshots.retain(|_, _| has_lost_keys);
        self.push_history(History { id: random.max(1), cluster_id, ..self.next_history(Cause::Salvage, 0) }, batch);
    }

    /// Begins a history that has the commits up to `branch_ts`.
    pub(super) fn begin_history(&mut self, cause: Cause, branch_ts: u64, batch: &mut WriteBatch) {
        if cause == Cause::Recovery {
            self.doubt_restore(batch);
        }
        if self.cluster_version().enables(Feature::Histories) {
            self.push_history(self.next_history(cause, branch_ts), batch);
        }
    }

    /// Begins a history if replacing the replication record by `new` changes where the data comes from.
    pub(super) fn follow_role(&mut self, new: &ReplicationRecord, batch: &mut WriteBatch) {
        let old = &self.replication;
        let (was_standby, is_same_link) = (old.role() == Role::Standby, old.link_id == new.link_id);
        let (cause, branch_ts) = match (new.role(), new.phase()) {
            (Role::Standby, Phase::Rejoining) if old.phase() != Phase::Rejoining => (Cause::Rejoin, new.switch_ts),
            (Role::Standby, _) if was_standby && is_same_link => return,
            // In a switchover nothing commits between the last replicated timestamp and the highest.
            (Role::Standby, Phase::Demoting) => (Cause::Standby, new.highest_ts),
            (Role::Standby, _) => (Cause::Standby, 0),
            _ if !was_standby => return,
            // An incomplete copy was given up.
            _ if !is_same_link => (Cause::Promotion, 0),
            (Role::Primary, _) => (Cause::Promotion, NO_LOSS),
            (Role::None, _) => (Cause::Promotion, old.resolved_ts),
        };
        self.history.loses_from_ts = 0;
        if !is_same_link || cause != Cause::Promotion {
            self.history.lineage.inherited.clear();
        }
        self.begin_history(cause, branch_ts, batch);
    }

    /// Stores the histories of this standby's primary, so that positions in them stay valid after a promotion.
    pub(super) fn inherit_histories(&mut self, histories: &[History], batch: &mut WriteBatch) {
        let is_new = (1..=HISTORIES_MAX).contains(&histories.len()) && self.lineage().inherited != histories;
        if is_new && self.replication.role() == Role::Standby && self.lineage().current() != 0 {
            let ReplicationRecord { resolved_ts, source_receipt, .. } = self.replication;
            let primary = Lineage { histories: histories.to_vec(), ..Lineage::default() };
            if let (Some(known), Some(last)) = (self.lineage().inherited.last(), histories.last())
                && primary
                    .check_receipt(Position { history: known.id, timestamp: resolved_ts }, source_receipt)
                    .is_err()
            {
                self.history.loses_from_ts = last.begin_ts.max(resolved_ts + 1);
            }
            self.history.lineage.inherited = primary.histories;
            Records(batch).history(&self.history);
        }
    }

    /// Begins a history once this standby shows its primary's loss, so that its clients look their ids up again.
    pub(super) fn follow_loss(&mut self, batch: &mut WriteBatch) {
        if (1..=self.replication.resolved_ts).contains(&self.history.loses_from_ts) {
            self.history.loses_from_ts = 0;
            self.begin_history(Cause::Standby, self.horizon_ts(), batch);
        }
    }

    /// The histories that have begun since the id of a keyspace was last chosen.
    pub(super) fn histories_since_keyspace(&self) -> impl Iterator<Item = &History> {
        self.lineage().histories.iter().rev().take_while(|it| it.id != self.history.keyspace_history)
    }

    pub(super) fn note_new_keyspace(&mut self, batch: &mut WriteBatch) {
        if self.history.keyspace_history != self.lineage().current() {
            self.history.keyspace_history = self.lineage().current();
            Records(batch).history(&self.history);
        }
    }

    pub(super) fn forget_ended_snapshot(&mut self, name: &str, batch: &mut WriteBatch) {
        if self.history.ended_snapshots.remove(name).is_some() {
            Records(batch).history(&self.history);
        }
    }

    fn next_history(&self, cause: Cause, branch_ts: u64) -> History {
        let lineage = self.lineage();
        let parent_id = match cause {
            Cause::Promotion => lineage.inherited.last().map_or(0, |it| it.id),
            Cause::Restore => 0,
            _ => lineage.current(),
        };
        // Each leader's first id is random, so those that are derived from it are unique too.
        let seed = lineage.current().wrapping_add(self.timestamp_bound_ms) ^ self.cluster.id;
        let id = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).max(1);
        let (cluster_id, receipts) = (self.cluster.id, lineage.receipts);
        let restored_from = self.restore.parent.filter(|_| cause == Cause::Restore);
        History { id, cluster_id, cause: cause.into(), parent_id, branch_ts, begin_ts: 0, receipts, restored_from }
    }

    fn push_history(&mut self, history: History, batch: &mut WriteBatch) {
        let may_lose = !matches!(history.cause(), Cause::Created | Cause::Election);
        for (name, _) in self.snapshots.iter().filter(|(_, it)| may_lose && it.timestamp > history.branch_ts) {
            if self.snapshot_ended_by(name).is_none_or(Cause::is_repair) {
                self.history.ended_snapshots.insert(name.clone(), history.cause);
            }
        }
        self.history.lineage.push(history);
        Records(batch).history(&self.history);
    }
}
