//! The loop of a recovery: collect the reports, decide, execute the steps, and again until nothing is left to do.
//! The command and the simulator both run it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_proto::nokvpb::recovery_step::{Action, ApplyLog, Create, Release, Retire, Rewrite};
use nokv_proto::nokvpb::replica_report::State;
use nokv_proto::nokvpb::{RecoveryRange, RecoveryStep, StoreReport};
use nokv_raftstore::RegionExt as _;
use nokv_raftstore::recovery::{LEAP, leap_floor};

use super::PlanError;
use super::next::{Kept, Next};
use super::ranges::{overlap, region_of};
use super::survey::{Replica, Survey};

/// Pauses in a row after which regions are not waited for any longer.
const PAUSES_MAX: usize = 30;
/// Rounds after which a recovery gives up. One needs about five, and two more for each split or merge in a chain.
const ROUNDS_MAX: usize = 1_000;

/// The living stores and placement. Scheduling must be paused.
#[expect(async_fn_in_trait, reason = "a recovery runs in one task, so its futures need not be Send")]
pub trait Cluster {
    /// The failure of a call.
    type Error: Display;

    /// Has a store refuse the steps of earlier runs. Returns its new claim, or 0 if it takes none.
    #[doc(hidden)]
    async fn claim(&self, _store: u64) -> Result<u64, Self::Error> {
        Ok(0)
    }
    /// The replicas of a store.
    async fn report(&self, store: u64) -> Result<StoreReport, Self::Error>;
    /// Has the store that the step names execute it.
    async fn execute(&self, step: RecoveryStep) -> Result<(), Self::Error>;
    /// The highest commit timestamp of a range on a store.
    async fn newest_commit(&self, store: u64, range: RecoveryRange) -> Result<u64, Self::Error>;
    /// An id from placement: above all earlier ones, and below all later ones.
    async fn allocate_id(&self) -> Result<u64, Self::Error>;
    /// A timestamp from placement.
    async fn timestamp(&self) -> Result<u64, Self::Error>;
    /// All regions in placement's map, which must accept the recovered ones as newer.
    async fn placement_regions(&self) -> Result<Vec<Region>, Self::Error>;
    /// The id of placement's unfinished restore, or 0 if there is none; `None` if that is unknown.
    #[doc(hidden)]
    async fn unfinished_restore(&self) -> Result<Option<u64>, Self::Error> {
        Ok(None)
    }
    /// The number of this recovery's fence. It rises with each further loss.
    #[doc(hidden)]
    fn recovery_number(&self) -> u64 {
        1
    }
    /// Waits for about a second.
    async fn pause(&self);
    /// Is told of each step that was executed.
    fn progress(&self, _step: &RecoveryStep) {}
}

/// What to recover from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// All living stores.
    pub stores: Vec<u64>,
    /// The stores that are gone for good.
    pub lost: Vec<u64>,
    /// Whether ranges without a replica become empty regions.
    pub accept_loss: bool,
}

/// The result of a recovery.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// In key order; those of an earlier, interrupted run are included.
    pub recovered: Vec<Recovered>,
    /// The ranges that have no region, because no replica is left and the loss was not accepted.
    pub lost_ranges: Vec<RecoveryRange>,
}

/// A region that has one member.
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    /// The region.
    pub region: Region,
    /// The store of that member.
    pub store: u64,
    /// The highest commit timestamp in its range; 0 = none.
    pub newest_commit: u64,
    /// Whether it was created without data. An earlier recovery counts: a further loss may have prevented its report.
    pub is_empty: bool,
}

/// A recovery has stopped. It continues where it was when it is run again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError<E: Display> {
    /// The stores do not fit the request.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// A store or placement did not confirm.
    #[error("{0}")]
    Call(E),
    /// Placement is behind the stores.
    #[error("placement allocated id {0}, which is not above the ids in use: recover placement first")]
    IdInUse(u64),
    /// Regions that the loss has not touched have no leader.
    #[error("regions {0:?} have all their replicas but no leader: check the network between the stores")]
    NoLeader(Vec<u64>),
    /// Every store has an outdated replica in a range that is to be created.
    #[error(
        "no store can take an empty region, because outdated replicas overlap it: start a new node with --join and an \
         unused --store-id (placement assigns no ids during a recovery), and make a new plan"
    )]
    NoRoom,
    /// A store no longer executes the steps of this run.
    #[error("store {0} has restarted, or another run has taken over")]
    ClaimLost(u64),
    /// The steps have no effect.
    #[error("the recovery did not finish in {ROUNDS_MAX} rounds")]
    NoProgress,
}

type Failure<C> = RecoverError<<C as Cluster>::Error>;

/// Recovers every region that has no majority without the lost stores.
///
/// # Errors
/// See [`RecoverError`].
pub async fn recover<C: Cluster>(cluster: &C, recovery: &Recovery) -> Result<Outcome, RecoverError<C::Error>> {
    let (mut stuck, mut pauses) = (BTreeSet::new(), 0);
    // All of them before the first report: of two runs, at most one then finds all its claims in force.
    let mut claims = BTreeMap::new();
    for store in &recovery.stores {
        claims.insert(*store, cluster.claim(*store).await.map_err(RecoverError::Call)?);
    }
    for _ in 0..ROUNDS_MAX {
        let mut reports = Vec::new();
        for (&store, &claim) in &claims {
            let report = cluster.report(store).await.map_err(RecoverError::Call)?;
            if claim != 0 && report.claim != claim {
                return Err(RecoverError::ClaimLost(store));
            }
            reports.push(report);
        }
        let survey = Survey::new(&reports, &recovery.lost, &std::mem::take(&mut stuck))?;
        let round = Round { cluster, survey: &survey };
        match survey.next() {
            Next::AwaitLeaders(_) | Next::Finish { is_lagging: true, .. } if pauses < PAUSES_MAX => {
                pauses += 1;
                cluster.pause().await;
                continue;
            }
            Next::AwaitLeaders(regions) => stuck = round.stuck(&regions)?,
            Next::Finish { merge_targets, .. } if !merge_targets.is_empty() => stuck = merge_targets,
            Next::Retire(replicas) => round.retire(replicas).await?,
            Next::ApplyLogs(replicas) => round.apply_logs(replicas).await?,
            Next::Rewrite(kept) => round.rewrite(kept).await?,
            Next::Finish { lost_ranges, .. } if recovery.accept_loss && !lost_ranges.is_empty() => {
                round.create(&lost_ranges).await?;
            }
            Next::Finish { lost_ranges, retired, .. } => {
                for replica in retired {
                    round.step(replica.store, replica.region.id, Action::Release(Release {})).await?;
                }
                return Ok(Outcome { recovered: round.recovered().await?, lost_ranges });
            }
        }
        pauses = 0;
    }
    Err(RecoverError::NoProgress)
}

struct Round<'a, C> {
    cluster: &'a C,
    survey: &'a Survey<'a>,
}

/// What the regions of one round begin with.
struct Start {
    epoch: RegionEpoch,
    term: u64,
    timestamp: u64,
    encodes_raw_v2: bool,
}

impl<C: Cluster> Round<'_, C> {
    async fn step(&self, store_id: u64, region_id: u64, action: Action) -> Result<(), Failure<C>> {
        let claim = self.survey.stores.get(&store_id).map_or(0, |report| report.claim);
        let step = RecoveryStep { store_id, region_id, action: Some(action), claim };
        self.cluster.execute(step.clone()).await.map_err(RecoverError::Call)?;
        self.cluster.progress(&step);
        Ok(())
    }

    async fn id(&self) -> Result<u64, Failure<C>> {
        self.cluster.allocate_id().await.map_err(RecoverError::Call)
    }

    /// Those of the leaderless regions whose majority may be only apparent, or blocked by retired replicas.
    fn stuck(&self, regions: &[&Region]) -> Result<BTreeSet<u64>, Failure<C>> {
        let is_hit = |region: &&&Region| {
            region.peers.iter().any(|peer| !self.survey.stores.contains_key(&peer.store_id))
                || self.survey.replicas().any(|other| other.is(State::Retired) && overlap(other.region, region))
                || self.survey.records(region.id).any(|replica| replica.report.merge_target.is_some())
        };
        let stuck: BTreeSet<_> = regions.iter().filter(is_hit).map(|region| region.id).collect();
        if stuck.is_empty() { Err(RecoverError::NoLeader(regions.iter().map(|it| it.id).collect())) } else { Ok(stuck) }
    }

    async fn retire(&self, replicas: BTreeSet<(u64, u64)>) -> Result<(), Failure<C>> {
        let peer_floor = self.id().await?;
        if self.survey.replicas().flat_map(|replica| &replica.region.peers).any(|peer| peer.id >= peer_floor) {
            return Err(RecoverError::IdInUse(peer_floor));
        }
        for (store, region) in replicas {
            self.step(store, region, Action::Retire(Retire { peer_floor })).await?;
        }
        Ok(())
    }

    async fn apply_logs(&self, replicas: Vec<Replica<'_>>) -> Result<(), Failure<C>> {
        for Replica { store, region, report } in replicas {
            // A source may be named by a merge that was rolled back, and again by a later one.
            let is_over = |source: &u64| {
                report.pending_merges.iter().all(|it| it.source_id != *source || self.survey.is_rolled_back(it))
            };
            let rolled_back_source_ids = report.pending_merges.iter().map(|it| it.source_id).filter(is_over).collect();
            self.step(store, region.id, Action::ApplyLog(ApplyLog { rolled_back_source_ids })).await?;
        }
        Ok(())
    }

    async fn rewrite(&self, kept: Vec<Kept<'_>>) -> Result<(), Failure<C>> {
        let start = self.start().await?;
        let unfinished_restore = self.cluster.unfinished_restore().await.map_err(RecoverError::Call)?;
        for (Replica { store, region: old, .. }, ranges) in kept {
            let is_taken = self.survey.healthy.contains_key(&old.id)
                || self.survey.records(old.id).any(|replica| replica.is(State::Merged));
            let mut regions = Vec::new();
            for range in &ranges {
                let id = if regions.is_empty() && !is_taken { old.id } else { self.id().await? };
                regions.push(self.region(id, range, store, &start).await?);
            }
            let (epoch, term, timestamp) = (old.region_epoch, start.term, start.timestamp);
            let rewrite = Rewrite { epoch, regions, term, timestamp, unfinished_restore };
            self.step(store, old.id, Action::Rewrite(rewrite)).await?;
        }
        Ok(())
    }

    async fn create(&self, ranges: &[RecoveryRange]) -> Result<(), Failure<C>> {
        let start = self.start().await?;
        for range in ranges {
            let wanted = region_of(range);
            let has_room =
                |it: &u64| !self.survey.replicas().any(|old| old.store == *it && overlap(old.region, &wanted));
            // Not by load: a store of 0.3 takes no claim, and refuses a late step only if it has the range already.
            let store = self.survey.stores.keys().copied().find(has_room).ok_or(RecoverError::NoRoom)?;
            let id = self.id().await?;
            let region = Some(self.region(id, range, store, &start).await?);
            self.step(store, id, Action::Create(Create { region, term: start.term, timestamp: start.timestamp }))
                .await?;
        }
        Ok(())
    }

    async fn start(&self) -> Result<Start, Failure<C>> {
        let mapped = self.cluster.placement_regions().await.map_err(RecoverError::Call)?;
        let reports = || self.survey.stores.values().flat_map(|store| &store.replicas);
        let regions = || reports().filter_map(|report| report.region.as_ref()).chain(&mapped);
        let floor = leap_floor(self.cluster.recovery_number());
        let version = regions().map(|region| region.epoch().version).fold(floor, u64::max);
        let conf_ver = regions().map(|region| region.epoch().conf_ver).fold(floor, u64::max);
        // Placement's map has no terms, so the version stands in for them.
        let term = reports().map(|report| report.term).fold(version, u64::max) + LEAP;
        Ok(Start {
            epoch: RegionEpoch { version: version + LEAP, conf_ver: conf_ver + LEAP },
            term,
            timestamp: self.cluster.timestamp().await.map_err(RecoverError::Call)?,
            encodes_raw_v2: regions().any(|region| region.encodes_raw_v2),
        })
    }

    async fn region(&self, id: u64, range: &RecoveryRange, store_id: u64, start: &Start) -> Result<Region, Failure<C>> {
        let peers = vec![Peer { id: self.id().await?, store_id, ..Peer::default() }];
        let (region_epoch, encodes_raw_v2) = (Some(start.epoch), start.encodes_raw_v2);
        Ok(Region { id, peers, region_epoch, encodes_raw_v2, ..region_of(range) })
    }

    /// True if a recovery has created the region: unlike a rewritten one, it had no peers to bar.
    fn is_created(&self, store: u64, region: &Region) -> bool {
        let mut retirements = self.survey.stores.get(&store).into_iter().flat_map(|report| &report.retirements);
        retirements.any(|it| it.region_id == region.id && it.peer_floor == 0)
    }

    async fn recovered(&self) -> Result<Vec<Recovered>, Failure<C>> {
        let mut all = Vec::new();
        for Replica { store, region, .. } in self.survey.replicas().filter(|replica| replica.report.is_recovered) {
            let range = RecoveryRange { start_key: region.start_key.clone(), end_key: region.end_key.clone() };
            let newest_commit = self.cluster.newest_commit(store, range).await.map_err(RecoverError::Call)?;
            all.push(Recovered {
                region: region.clone(),
                store,
                newest_commit,
                is_empty: self.is_created(store, region),
            });
        }
        all.sort_by(|one, other| one.region.start_key.cmp(&other.region.start_key));
        Ok(all)
    }
}
