//! This cluster's part in replication to a standby: one record, which replicators change by compare-and-swap.
//! Placement owns its revision and `allocated_ts`, keeps its timestamps from falling, and holds a primary's safe point.

use nokv_engine::WriteBatch;
use nokv_engine::failpoint::{self, STANDBY_FORGETS_HIGHEST_TS};
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_proto::nokvpb::{AdvanceReplicationRequest, ReplicationRecord};
use nokv_proto::version::{Disabled, Feature};
use nokv_raftstore::marks::{StandbyMark, StandbyState};
use prost::Message as _;

use super::State;
use super::records::Records;
use crate::clock::LOGICAL_BITS;

/// How long a primary holds its safe point for a standby, unless the record says otherwise.
const HOLD_MS_DEFAULT: u64 = 24 * 3_600_000;
/// The largest record, in bytes. It is written each time the resolved timestamp rises.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// How far a timestamp may be ahead of this cluster's clock. The clock follows it, and can never be set back.
const AHEAD_MS_MAX: u64 = 366 * 24 * 3_600_000;

/// A planted bug: a recovery leaves the replication record as it is.
#[doc(hidden)]
pub const RECOVERED_STANDBY_IS_COMPLETE: &str = "placement: a recovered standby is complete";

/// The standby mark that the regions of a cluster with this record should have.
#[doc(hidden)]
pub fn implied_mark(record: &ReplicationRecord) -> StandbyMark {
    let state = match (record.role(), record.phase()) {
        (Role::Standby, _) => StandbyState::Standby,
        (_, Phase::Draining) => StandbyState::Draining,
        _ => StandbyState::Open,
    };
    StandbyMark { epoch: record.epoch, state, opened_at: record.promoted_ts, ..StandbyMark::default() }
}

/// Why the record was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicationRefusal {
    /// The record is not the one that the caller expects. Read it again.
    #[error("the replication record has changed")]
    Stale,
    /// The upgrade is not finished.
    #[error(transparent)]
    Disabled(#[from] Disabled),
    /// The request is malformed.
    #[error("invalid replication record: {0}")]
    Invalid(&'static str),
    /// The request is for another cluster. Check the addresses.
    #[error("cluster id mismatch: this is cluster {ours}, but the request is for cluster {theirs}")]
    OtherCluster {
        /// The id here.
        ours: u64,
        /// The id of the request.
        theirs: u64,
    },
    /// A restore is writing to the cluster.
    #[error("a cluster cannot become a standby during a restore; finish it, or run `nokv restore --abort`")]
    Restoring,
    /// A fenced primary would accept writes again.
    #[error(
        "this cluster is fenced, because its standby was promoted; run `nokv replication rejoin`, or if the promotion \
         was a mistake, `nokv replication stop`"
    )]
    Fenced,
}

impl ReplicationRefusal {
    /// Its error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid(_) => ErrorCode::InvalidInput,
            _ => ErrorCode::Refused,
        }
    }
}

/// The age at `now_ms` of the record's resolved timestamp, or of its initial copy; 0 without a role or either.
pub fn replication_lag_ms(record: &ReplicationRecord, now_ms: u64) -> u64 {
    let position = if record.resolved_ts == 0 { record.copy_ts } else { record.resolved_ts };
    if record.role() == Role::None || position == 0 {
        return 0;
    }
    now_ms.saturating_sub(position >> LOGICAL_BITS)
}

impl State {
    /// This cluster's part in replication; the default if it never had one.
    pub fn replication(&self) -> &ReplicationRecord {
        &self.replication
    }

    /// The timestamp at which a primary holds its safe point at `now_ms`.
    pub fn replication_hold(&self, now_ms: u64) -> Option<u64> {
        let record = &self.replication;
        // A standby that has fallen too far behind is copied again at a later timestamp.
        let held = record.resolved_ts.max(record.copy_ts);
        let hold_ms = if record.hold_max_ms == 0 { HOLD_MS_DEFAULT } else { record.hold_max_ms };
        let is_recent = now_ms < (held >> LOGICAL_BITS).saturating_add(hold_ms);
        (record.role() == Role::Primary && held != 0 && is_recent).then_some(held)
    }

    /// Replaces the record if it has the revision of `record`. `newest_ts` is at or above every timestamp that this
    /// cluster has allocated by its own clock. Returns the millisecond to which that clock must be moved, if any.
    ///
    /// # Errors
    /// [`ReplicationRefusal`]; nothing was changed.
    pub fn change_replication(
        &mut self,
        cluster_id: u64,
        mut record: ReplicationRecord,
        (now_ms, newest_ts): (u64, u64),
        batch: &mut WriteBatch,
    ) -> Result<Option<u64>, ReplicationRefusal> {
        self.check_replication(cluster_id, record.resolved_ts.max(record.highest_ts), now_ms)?;
        let old = &self.replication;
        if record.revision != old.revision {
            return Err(ReplicationRefusal::Stale);
        }
        let continues = (record.link_id, record.role) == (old.link_id, old.role);
        self.check_record(&record, continues)?;
        // A client of release 0.3 drops the flag, and takes the fence for a switchover that it may abort.
        if continues && old.fenced {
            record.fenced = record.phase() == Phase::Draining;
            if !record.fenced && record.role() == Role::Primary {
                return Err(ReplicationRefusal::Fenced);
            }
        }
        record.revision += 1;
        record.allocated_ts = old.allocated_ts;
        if continues {
            record.source_receipt = record.source_receipt.max(old.source_receipt);
            record.resolved_ts = record.resolved_ts.max(old.resolved_ts);
        }
        let is_standby = record.role() == Role::Standby;
        if is_standby && !continues {
            // Under an earlier link it has given out its resolved timestamp.
            let repeated = if old.role() == Role::Standby { old.resolved_ts } else { 0 };
            record.allocated_ts = old.allocated_ts.max(newest_ts).max(repeated);
        }
        let seen = [old.highest_ts, old.resolved_ts, record.resolved_ts, record.allocated_ts];
        record.highest_ts = seen.into_iter().fold(record.highest_ts, u64::max);
        let is_promoted = old.role() == Role::Standby && !is_standby;
        record.promoted_ts = if is_promoted { record.highest_ts } else { old.promoted_ts };
        let is_behind = !is_standby && record.highest_ts > newest_ts && !failpoint::is_on(STANDBY_FORGETS_HIGHEST_TS);
        let clock_ms = is_behind.then_some((record.highest_ts >> LOGICAL_BITS) + 1);
        if let Some(bound_ms) = clock_ms {
            self.raise_timestamp_bound(bound_ms, batch);
        }
        self.prepare_metadata(&record, batch);
        self.inherit_histories(&std::mem::take(&mut record.source_histories), batch);
        self.follow_role(&record, batch);
        self.put_replication(record, batch);
        Ok(clock_ms)
    }

    /// Raises the resolved timestamp, or issues a receipt.
    ///
    /// # Errors
    /// [`ReplicationRefusal`]; nothing was changed.
    pub fn advance_replication(
        &mut self,
        request: &AdvanceReplicationRequest,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<(), ReplicationRefusal> {
        let highest_ts = request.resolved_ts.max(request.highest_ts);
        self.check_replication(request.cluster_id, highest_ts, now_ms)?;
        let old = &self.replication;
        if request.history != 0 && request.history != self.lineage().current() {
            return Err(ReplicationRefusal::Stale);
        }
        if request.wants_receipt {
            self.issue_receipt(batch);
            return Ok(());
        }
        let is_final = old.role() == Role::None || (old.role(), old.phase()) == (Role::Standby, Phase::Promoting);
        if is_final || (request.link_id, request.role, request.epoch) != (old.link_id, old.role, old.epoch) {
            return Err(ReplicationRefusal::Stale);
        }
        let (resolved_ts, highest_ts) = (old.resolved_ts.max(request.resolved_ts), old.highest_ts.max(highest_ts));
        let source_receipt = old.source_receipt.max(request.source_receipt);
        self.put_replication(ReplicationRecord { resolved_ts, highest_ts, source_receipt, ..old.clone() }, batch);
        Ok(())
    }

    /// Lets a standby allocate distinct timestamps up to `timestamp`, but none above its resolved timestamp.
    pub fn reserve_standby_timestamps(&mut self, timestamp: u64, batch: &mut WriteBatch) {
        let old = &self.replication;
        if old.role() == Role::Standby {
            let allocated_ts = old.allocated_ts.max(timestamp.min(old.resolved_ts));
            self.put_replication(ReplicationRecord { allocated_ts, ..old.clone() }, batch);
        }
    }

    /// A recovery may lose any write, so a standby becomes incomplete.
    pub(super) fn recover_replication(&mut self, batch: &mut WriteBatch) {
        let old = &self.replication;
        if old.revision != 0 && !failpoint::is_on(RECOVERED_STANDBY_IS_COMPLETE) {
            let mut record = ReplicationRecord { revision: old.revision + 1, ..old.clone() };
            record.note_loss();
            self.put_replication(record, batch);
        }
    }

    /// If this is a standby, writes the record of the cluster that is salvaged from it, and returns its epoch.
    #[doc(hidden)]
    pub fn salvage_standby(&self, batch: &mut WriteBatch) -> Option<u64> {
        let mut record = Some(self.replication.clone()).filter(|record| record.role() == Role::Standby)?;
        record.note_loss();
        Records(batch).replication(&record);
        self.salvage_received(batch);
        Some(record.epoch)
    }

    /// Writes the record of a cluster that is salvaged from a former standby, and returns its epoch.
    #[doc(hidden)]
    pub fn salvage_former_standby(batch: &mut WriteBatch) -> u64 {
        let record = ReplicationRecord { epoch: 1, ..ReplicationRecord::default() };
        Records(batch).replication(&record);
        record.epoch
    }

    fn put_replication(&mut self, mut record: ReplicationRecord, batch: &mut WriteBatch) {
        if self.cluster_version().require(Feature::Histories).is_err() {
            (record.source_history, record.source_receipt) = (0, 0);
        }
        record.peer_unfenced &= record.forced && self.cluster_version().enables(Feature::UnfencedPeer);
        if record != self.replication {
            Records(batch).replication(&record);
            self.replication = record;
            self.follow_loss(batch);
        }
    }

    fn check_replication(&self, cluster_id: u64, timestamp: u64, now_ms: u64) -> Result<(), ReplicationRefusal> {
        self.cluster_version().require(Feature::Standby)?;
        if cluster_id != self.cluster_id() {
            return Err(ReplicationRefusal::OtherCluster { ours: self.cluster_id(), theirs: cluster_id });
        }
        if timestamp >> LOGICAL_BITS > now_ms.saturating_add(AHEAD_MS_MAX) {
            return Err(ReplicationRefusal::Invalid("a timestamp is more than a year ahead of this cluster's clock"));
        }
        Ok(())
    }

    /// `continues`: link and role stay the same.
    fn check_record(&self, record: &ReplicationRecord, continues: bool) -> Result<(), ReplicationRefusal> {
        let invalid = |why| Err(ReplicationRefusal::Invalid(why));
        let (Ok(role), Ok(_), Ok(_)) =
            (Role::try_from(record.role), Phase::try_from(record.phase), Mode::try_from(record.mode))
        else {
            return invalid("unknown role, phase or mode");
        };
        if record.epoch < self.replication.epoch || !continues && record.epoch == self.replication.epoch {
            return invalid("the epoch must not fall, and must rise when the link or the role changes");
        }
        if role != Role::None && record.peer_cluster_id == self.cluster_id() {
            return invalid("a cluster cannot replicate to itself");
        }
        if record.encoded_len() > RECORD_BYTES_MAX {
            return invalid("it exceeds the limit of 1 MiB");
        }
        let begins_switchover = record.phase() == Phase::Draining && self.replication.phase() != Phase::Draining;
        if self.is_restoring() && (begins_switchover && !record.fenced || role == Role::Standby && !continues) {
            return Err(ReplicationRefusal::Restoring);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::{Engine as _, MemoryEngine};
    use nokv_proto::version::Version;

    use super::*;
    use crate::state::{Command, Reply};

    const CLUSTER: u64 = 7;
    const NOW_MS: u64 = 1_000;

    fn at(ms: u64) -> u64 {
        ms << LOGICAL_BITS
    }

    #[derive(Default)]
    struct Cluster(State, WriteBatch);

    impl Cluster {
        fn new(version: Version) -> Self {
            let mut cluster = Self::default();
            cluster.0.decide(Command::Initialize { cluster_id: CLUSTER }, NOW_MS, &mut cluster.1).unwrap();
            cluster.0.begin_at(version, false, &mut cluster.1);
            cluster
        }

        fn change(&mut self, edit: impl FnOnce(&mut ReplicationRecord)) -> Result<Option<u64>, ReplicationRefusal> {
            let mut record = self.0.replication().clone();
            edit(&mut record);
            self.0.change_replication(CLUSTER, record, (NOW_MS, at(NOW_MS)), &mut self.1)
        }

        fn take(&mut self, role: Role) -> Result<Option<u64>, ReplicationRefusal> {
            self.change(|record| (record.role, record.epoch) = (role.into(), record.epoch + 1))
        }

        fn advance(&mut self, epoch: u64, resolved_ts: u64) -> Result<(), ReplicationRefusal> {
            let role = self.0.replication().role;
            let request =
                AdvanceReplicationRequest { cluster_id: CLUSTER, role, epoch, resolved_ts, ..Default::default() };
            self.0.advance_replication(&request, NOW_MS, &mut self.1)
        }
    }

    #[test]
    fn the_record_is_gated_checked_and_stored() {
        assert!(matches!(Cluster::new(Version::BASE).take(Role::Standby), Err(ReplicationRefusal::Disabled(_))));
        let mut cluster = Cluster::new(Version::CURRENT);
        assert_eq!(cluster.take(Role::Standby), Ok(None));
        let before = cluster.0.replication().clone();
        assert_eq!(cluster.change(|record| record.revision = 0), Err(ReplicationRefusal::Stale));
        let mistakes: [fn(&mut ReplicationRecord); 6] = [
            |record| record.epoch = 0,
            |record| record.set_role(Role::Primary),
            |record| record.phase = 99,
            |record| record.peer_cluster_id = CLUSTER,
            |record| record.highest_ts = u64::MAX,
            |record| record.peer_address = "a".repeat(RECORD_BYTES_MAX),
        ];
        for mistake in mistakes {
            assert!(matches!(cluster.change(mistake), Err(ReplicationRefusal::Invalid(_))));
        }
        let engine = MemoryEngine::new();
        engine.write(&cluster.1, false).unwrap();
        assert_eq!(State::load(&engine.view()).unwrap().replication(), &before);
        assert_eq!((before.revision, before.allocated_ts), (1, at(NOW_MS)));
    }

    #[test]
    fn a_promotion_freezes_the_resolved_timestamp_and_moves_the_clock() {
        let mut cluster = Cluster::new(Version::CURRENT);
        cluster.take(Role::Standby).unwrap();
        assert_eq!((cluster.advance(1, at(5_000)), cluster.advance(1, at(4_000))), (Ok(()), Ok(())));
        assert_eq!(cluster.advance(2, at(6_000)), Err(ReplicationRefusal::Stale));
        cluster.change(|it| (it.phase, it.epoch, it.resolved_ts) = (Phase::Promoting.into(), 2, 0)).unwrap();
        assert_eq!([1, 2].map(|epoch| cluster.advance(epoch, at(6_000)).is_err()), [true; 2]);
        assert_eq!(cluster.0.replication().resolved_ts, at(5_000));
        assert_eq!((cluster.take(Role::None), cluster.0.timestamp_bound_ms()), (Ok(Some(5_001)), 5_001));
        assert_eq!(cluster.0.replication().promoted_ts, at(5_000));
    }

    #[test]
    fn a_receipt_needs_the_current_history_and_a_recovery_makes_a_standby_incomplete() {
        use nokv_proto::nokvpb::{Fence, FencedStore};

        let mut cluster = Cluster::new(Version::CURRENT);
        cluster.take(Role::Standby).unwrap();
        let request = AdvanceReplicationRequest { cluster_id: CLUSTER, wants_receipt: true, ..Default::default() };
        cluster.0.advance_replication(&request, NOW_MS, &mut cluster.1).unwrap();
        let foreign = AdvanceReplicationRequest { history: !cluster.0.lineage().current(), ..request };
        assert_eq!(cluster.0.advance_replication(&foreign, NOW_MS, &mut cluster.1), Err(ReplicationRefusal::Stale));
        cluster.change(|it| (it.readable_from_ts, it.resolved_ts) = (at(1), at(9))).unwrap();
        assert_eq!(cluster.0.lineage().receipts, 1);

        let lost = vec![FencedStore { store_id: 2, ..Default::default() }];
        let fence = Fence { cluster_id: CLUSTER, number: 1, lost, surviving_store_ids: vec![1] };
        cluster.0.change_recovery(crate::state::RecoveryChange::Begin(fence), &mut cluster.1).unwrap();
        let record = cluster.0.replication();
        assert_eq!((record.readable_from_ts, record.phase()), (0, Phase::Copying));
        assert_eq!((record.copy_ts, &record.copy_ranges), (at(9), &vec![Default::default()]));
        assert_eq!(cluster.advance(1, at(10)), Err(ReplicationRefusal::Stale));
    }

    #[test]
    fn an_unfenced_peer_is_stored_only_after_a_forced_promotion_and_from_version_0_5_on() {
        for (minor, forced, expected) in [(4, true, false), (5, false, false), (5, true, true)] {
            let mut cluster = Cluster::new(Version::new(0, minor));
            cluster.change(|it| (it.forced, it.peer_unfenced) = (forced, true)).unwrap();
            assert_eq!(cluster.0.replication().peer_unfenced, expected);
        }
    }

    #[test]
    fn a_primary_holds_its_safe_point_up_to_the_limit() {
        let mut cluster = Cluster::new(Version::CURRENT);
        cluster.take(Role::Primary).unwrap();
        cluster.change(|record| (record.copy_ts, record.hold_max_ms) = (at(100), 2_000)).unwrap();
        let raise = |cluster: &mut Cluster, now_ms| {
            cluster.0.decide(Command::AdvanceSafePoint { target: at(900) }, now_ms, &mut cluster.1).unwrap()
        };
        assert_eq!(raise(&mut cluster, 1_000), Reply::SafePoint(at(100)));
        cluster.advance(1, at(500)).unwrap();
        assert_eq!(raise(&mut cluster, 2_499), Reply::SafePoint(at(500)));
        assert_eq!(raise(&mut cluster, 2_500), Reply::SafePoint(at(900)));
    }
}
