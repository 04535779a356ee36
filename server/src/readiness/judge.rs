//! The rule. Becoming ready takes proof; ceasing to be ready takes a fault that lasts. So elections, load, moves of
//! replicas and the loss of a minority leave a ready node ready.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_placement::members::MEMBERS_MIN;
use nokv_proto::metapb::StoreState;
use nokv_proto::view::StoreCondition;
use nokv_raftstore::PLACEMENT_REGION;

use super::evidence::{Cluster, Evidence, Replica, id_of};
use crate::doctor::words::counted;
use crate::placement::HOSTS_LABEL;

/// A planted bug: a replica that knows its leader has caught up.
pub const IGNORE_LAG: &str = "readiness: ignore lag";
/// A planted bug: a store on a new disk does not wait for the replicas of the old one.
pub const IGNORE_REPLACED_STORE: &str = "readiness: ignore the replaced store";
/// A planted bug: a fault counts at once.
pub const FLAP_AT_ELECTIONS: &str = "readiness: flap at elections";

/// Time for which a fault must last before a ready node reports it: several elections.
const GRACE: Duration = Duration::from_secs(10);
/// Time within which placement finds a store unreachable or lagging.
const OBSERVATION: Duration = Duration::from_secs(6);

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unready {
    /// It never will be again.
    #[error("this store was removed from the cluster")]
    Removed,
    /// Start the missing nodes.
    #[error("no placement leader answers; the cluster has no quorum, or this node is cut off")]
    NoPlacement,
    /// Check this node.
    #[error("placement reports this store as {}; see `nokv cluster status`", .0.word())]
    Reported(StoreCondition),
    /// Start the missing nodes.
    #[error("no leader is known for {}", counted(*.0, "region"))]
    NoLeader(u64),
    /// Wait.
    #[error("waiting for the other nodes to reach this one")]
    Unobserved,
    /// Wait.
    #[error("catching up: {} missing or behind", counted(*.0, "replica"))]
    Behind(u64),
}

/// Judges the rounds of one store.
#[derive(Debug, Default)]
pub struct Judge {
    store: u64,
    /// It began with an empty directory, and has not been ready yet.
    is_new: bool,
    is_ready: bool,
    /// Since when placement has found nothing wrong with it, or something.
    well_since: Option<Duration>,
    unwell_since: Option<Duration>,
    leaderless_since: BTreeMap<u64, Duration>,
    /// By region: what was committed in the last round. Under load, no follower ever has the latest entry.
    targets: BTreeMap<u64, u64>,
    caught_up: BTreeSet<u64>,
    /// Regions of which it had a replica that the cluster has given up.
    obsolete: BTreeSet<u64>,
    /// The last arguments of `needs_replicas`.
    seen: Option<(u64, BTreeSet<u64>)>,
}

impl Judge {
    /// For a store that has just started; `is_new` if its directory was empty.
    pub fn new(store: u64, is_new: bool) -> Self {
        Self { store, is_new, ..Self::default() }
    }

    /// The last verdict.
    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Whether this round needs [`Evidence::here`]. Replicas that all had a leader and a quorum keep them until one of
    /// them changes its state, which `state_changes` counts, or other stores are `absent`.
    pub fn needs_replicas(&mut self, state_changes: u64, absent: &BTreeSet<u64>) -> bool {
        let before = self.seen.replace((state_changes, absent.clone()));
        !self.is_ready || !self.leaderless_since.is_empty() || before != self.seen
    }

    /// The verdict on a round at the time `now`.
    ///
    /// # Errors
    /// Why the node is not ready.
    pub fn judge(&mut self, evidence: &Evidence, now: Duration) -> Result<(), Unready> {
        let standing = self.standing(evidence);
        self.well_since = standing.is_ok().then(|| self.well_since.unwrap_or(now));
        let verdict = match standing {
            _ if self.is_ready => self.stay(standing, evidence, now),
            Ok(()) => self.catch_up(evidence, now),
            Err(why) => {
                // Replicas may fall behind meanwhile.
                (self.targets, self.caught_up) = Default::default();
                Err(why)
            }
        };
        if verdict.is_ok() != self.is_ready {
            let obsolete = std::mem::take(&mut self.obsolete);
            *self = Self { is_ready: verdict.is_ok(), obsolete, ..Self::new(self.store, false) };
        }
        verdict
    }

    /// What placement holds against this store.
    fn standing(&self, evidence: &Evidence) -> Result<(), Unready> {
        use StoreCondition::{Lagging, Removing, Tombstone, Unknown, Up};
        match (&evidence.cluster, evidence.condition(self.store)) {
            (Cluster::Leaderless, _) => Err(Unready::NoPlacement),
            (Cluster::Static, _) | (_, Up | Removing | Unknown) => Ok(()),
            (_, Lagging) if self.is_ready => Ok(()),
            (_, Tombstone) => Err(Unready::Removed),
            (_, condition) => Err(Unready::Reported(condition)),
        }
    }

    /// A hibernated leader does not notice that its followers are gone.
    fn lacks_leader(&self, replica: &Replica, evidence: &Evidence) -> bool {
        let absent = replica.voters().filter(|voter| evidence.absent.contains(voter)).count();
        let is_obsolete = self.obsolete.contains(&replica.region.id);
        replica.has_voter(self.store)
            && !is_obsolete
            && (!replica.knows_leader || absent * 2 >= replica.voters().count())
    }

    fn stay(&mut self, standing: Result<(), Unready>, evidence: &Evidence, now: Duration) -> Result<(), Unready> {
        let has_lasted = |since: &Duration| now >= *since + GRACE || failpoint::is_on(FLAP_AT_ELECTIONS);
        self.unwell_since = standing.is_err().then(|| self.unwell_since.unwrap_or(now));
        if standing == Err(Unready::Removed) || self.unwell_since.as_ref().is_some_and(has_lasted) {
            return standing;
        }
        let leaderless = evidence.here.iter().filter(|it| self.lacks_leader(it, evidence)).map(|it| it.region.id);
        self.leaderless_since = leaderless.map(|id| (id, *self.leaderless_since.get(&id).unwrap_or(&now))).collect();
        none(self.leaderless_since.values().filter(|since| has_lasted(since)).count(), Unready::NoLeader)
    }

    fn catch_up(&mut self, evidence: &Evidence, now: Duration) -> Result<(), Unready> {
        let of_placement = evidence.view().map(Replica::of_placement);
        let mut all = Vec::from_iter(evidence.elsewhere.iter().chain(&of_placement).chain(&evidence.here));
        // Of two that claim to lead, the one that has committed more counts.
        all.sort_by_key(|it| it.committed);
        let leaders = BTreeMap::from_iter(all.iter().filter(|it| it.leads).map(|it| (it.region.id, *it)));
        let here = BTreeMap::from_iter(evidence.here.iter().map(|it| (it.region.id, it)));
        let committed = BTreeMap::from_iter(all.iter().map(|it| (it.region.id, it.committed)));
        let owed = self.owed(&all, &leaders);
        let named = evidence.here.iter().filter(|it| it.has_voter(self.store)).map(|it| it.region.id);
        self.obsolete = named.filter(|id| !owed.contains(id)).collect();
        for id in owed.iter().filter(|id| leaders.contains_key(id)) {
            let target = self.targets.get(id).or(committed.get(id)).filter(|_| !failpoint::is_on(IGNORE_LAG));
            if here.get(id).is_some_and(|it| it.knows_leader && it.has_voter(self.store) && Some(&it.applied) >= target)
            {
                self.caught_up.insert(*id);
            }
        }
        self.targets = committed;
        self.targets.retain(|id, _| owed.contains(id) && leaders.contains_key(id));
        none(evidence.here.iter().filter(|it| self.lacks_leader(it, evidence)).count(), Unready::NoLeader)?;
        none(owed.difference(&self.caught_up).count() + self.expected(evidence, &leaders), Unready::Behind)?;
        if self.is_reached(evidence, now) { Ok(()) } else { Err(Unready::Unobserved) }
    }

    /// The regions whose quorum counts on this store. A follower's word counts only where no leader knows better.
    fn owed(&self, all: &[&Replica], leaders: &BTreeMap<u64, &Replica>) -> BTreeSet<u64> {
        let with_keys = leaders.values().filter(|it| it.region.id != PLACEMENT_REGION.0);
        let by_start = BTreeMap::from_iter(with_keys.map(|it| (&it.region.start_key, *it)));
        let was_merged = |replica: &Replica| {
            let Some((_, holder)) = by_start.range::<&bytes::Bytes, _>(..=&replica.region.start_key).next_back() else {
                return false;
            };
            let (end, own_end) = (&holder.region.end_key, &replica.region.end_key);
            holder.version() > replica.version() && (end.is_empty() || !own_end.is_empty() && own_end <= end)
        };
        let counts = |replica: &Replica| match leaders.get(&replica.region.id) {
            Some(leader) => leader.has_voter(self.store),
            None => replica.has_voter(self.store) && !was_merged(replica),
        };
        all.iter().filter(|it| counts(it)).map(|it| it.region.id).collect()
    }

    /// The number of regions that wait for a repair in which this store may have a part.
    fn expected(&self, evidence: &Evidence, leaders: &BTreeMap<u64, &Replica>) -> usize {
        let Some(view) = evidence.view().filter(|_| !failpoint::is_on(IGNORE_REPLACED_STORE)) else { return 0 };
        let replaced = BTreeSet::from_iter(evidence.replaced_by(self.store).map(id_of));
        let up = view.stores.iter().filter_map(|it| it.store.as_ref()).filter(|it| it.state() == StoreState::Up);
        let hosts = up.filter(|it| it.labels.iter().any(|label| label.key == HOSTS_LABEL));
        let hosts = BTreeSet::from_iter(hosts.map(|it| it.id));
        // At another address, a new store cannot know whether it stands in for one that is absent.
        let awaits_new_store = |leader: &Replica| {
            let (voters, has_absent) =
                (leader.voters().count(), leader.voters().any(|it| evidence.absent.contains(&it)));
            if leader.has_voter(self.store) {
                // The absent voter is yet to be removed.
                has_absent && voters.is_multiple_of(2)
            } else if leader.region.id == PLACEMENT_REGION.0 {
                hosts.contains(&self.store) && (has_absent || voters < MEMBERS_MIN && hosts.len() >= MEMBERS_MIN)
            } else {
                has_absent || view.regions_lacking_replicas > 0
            }
        };
        // A disk that returns after its node has run without it has lost its replicas, like a new one.
        let is_new = self.is_new || evidence.has_displaced(self.store);
        let waits = |it: &Replica| it.voters().any(|it| replaced.contains(&it)) || is_new && awaits_new_store(it);
        // Placement's map also has the regions that are without a leader at the moment.
        let mapped: u64 = evidence.replaced_by(self.store).map(|it| it.peers).sum();
        let unseen = (view.regions + 1).saturating_sub(leaders.len() as u64).min(view.regions_lacking_replicas);
        let mapped = mapped.max(if is_new { unseen } else { 0 });
        leaders.values().filter(|it| waits(it)).count().max(usize::try_from(mapped).unwrap_or(usize::MAX))
    }

    /// Whether other nodes can connect to this one. Raft's messages arrive on connections that their senders open.
    fn is_reached(&self, evidence: &Evidence, now: Duration) -> bool {
        let Some(view) = evidence.view() else {
            return evidence.absent.is_empty() || !evidence.here.is_empty() || !evidence.elsewhere.is_empty();
        };
        let hears = evidence.here.iter().any(|it| it.knows_leader && it.voters().any(|voter| voter != self.store));
        // A leader of release 0.3 reports no index, but it does report a member that lags.
        let is_proven = view.leader_store_id == self.store || hears && view.committed_index > 0;
        is_proven || self.well_since.is_some_and(|since| now >= since + OBSERVATION)
    }
}

fn none(count: usize, why: fn(u64) -> Unready) -> Result<(), Unready> {
    if count == 0 { Ok(()) } else { Err(why(count as u64)) }
}
