//! Membership of placement's own Raft group: the leader describes the group to `nokv_placement::members`, and executes
//! the step that it returns. Also the list of members that clients are given.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_placement::members::{Availability, Candidate, Group, MEMBERS_MIN, MemberStep};
use nokv_placement::schedule::Condition;
use nokv_placement::state::{Command, EventKind, Reply, State, StoreRecord};
use nokv_proto::metapb::{Peer, PeerRole, StoreState};
use nokv_proto::nokvpb::Problem;
use nokv_raftstore::{
    MemberChange, MembersRequest, PeerId, PeerProgress, ProgressState, RegionExt as _, RegionStatus, StoreId,
};
use slog::{info, warn};
use tokio::time::timeout;

use super::health::{StoreHealth, listed};
use super::leader_state::LeaderState;
use crate::placement::{PLACEMENT_REGION, Placement};

/// Interval between two steps. A new cluster takes three to reach three voters; clients refresh their list of members
/// in less than two, so they know a second node before the first one can be spared.
const LOOK: Duration = Duration::from_secs(1);
/// Timeout for the progress of the members, which a stalled raft loop does not report.
const PROGRESS_MAX: Duration = Duration::from_millis(500);
/// Time that a new leader waits for the first heartbeats of all stores, in milliseconds.
const FIRST_HEARTBEATS_MS: u64 = 4_000;
/// The label by which a store reports that its node may host placement.
pub const HOSTS_LABEL: &str = "nokv-placement";

/// Runs for ever; does something only while this node leads placement.
pub async fn keep_members<E: Engine>(placement: Placement<E>) {
    loop {
        tokio::time::sleep(LOOK).await;
        placement.tend_members().await;
    }
}

/// Describes membership changes for the log.
fn describe(changes: &[MemberChange]) -> String {
    let described = changes.iter().map(|change| match change {
        MemberChange::AddLearner { store, .. } => format!("add learner on store {store}"),
        MemberChange::AddVoter { store, .. } => format!("promote to voter on store {store}"),
        MemberChange::Demote(peer) => format!("demote peer {peer}"),
        MemberChange::Remove(peer) => format!("remove peer {peer}"),
    });
    Vec::from_iter(described).join(" and ")
}

impl<E: Engine> Placement<E> {
    /// Takes the next step, if there is one; to be called by the leader from time to time.
    async fn tend_members(&self) {
        let raftstore = &self.inner.raftstore;
        let now_ms = self.now_ms();
        let Some(status) = raftstore.region(PLACEMENT_REGION) else { return };
        self.note_members(&status);
        if self.look(|leader| awaits_heartbeats(leader, now_ms)).unwrap_or(true) {
            return;
        }
        let Some(step) = self.group(&status).await.and_then(|group| group.next_step()) else { return };
        let changes = match &step {
            MemberStep::AddLearner(store) => match self.decide(Command::AllocateIds { count: 1 }).await {
                Ok(Reply::Ids { first, .. }) => vec![MemberChange::AddLearner { store: *store, peer: PeerId(first) }],
                _ => return,
            },
            MemberStep::Change(changes) => changes.clone(),
            MemberStep::Transfer(store) => {
                // A transfer that fails is decided again.
                let _ = raftstore.transfer_leader(PLACEMENT_REGION, Some(*store)).await;
                return;
            }
        };
        let (epoch, step) = (status.state.region.epoch(), describe(&changes));
        let request = MembersRequest { region_id: PLACEMENT_REGION, epoch, changes, forced: false };
        match crate::admin::change_members(raftstore, request).await {
            Ok(_) => info!(self.inner.log, "changed the members of the placement service"; "step" => step),
            Err(why) => {
                warn!(self.inner.log, "failed to change the members of the placement service";
                    "step" => step, "why" => %why);
            }
        }
    }

    /// True if the store's node hosts a voter of placement's group.
    pub(super) fn has_voter_on(&self, state: &State, store: StoreId) -> bool {
        let peer = self.inner.raftstore.region(PLACEMENT_REGION).and_then(|it| it.state.region.peer_on(store).copied());
        peer.is_some_and(|peer| peer.role() != PeerRole::Learner)
            && state.store(store).is_some_and(|record| record.label(HOSTS_LABEL).is_some())
    }

    /// Records an event if the voters have changed since this leader's last look.
    fn note_members(&self, status: &RegionStatus) {
        let votes = |peer: &&Peer| matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter);
        let peers = status.state.region.peers.iter();
        let voters: BTreeSet<StoreId> = peers.filter(votes).map(|peer| StoreId(peer.store_id)).collect();
        let before = self.look(|leader| leader.events.members.replace(voters.clone())).ok().flatten();
        if before.is_some_and(|before| before != voters) {
            self.note_event(EventKind::Placement.event(format!("placement's members changed to {}", listed(voters))));
        }
    }

    /// The group with this status, if this node leads it.
    async fn group(&self, status: &RegionStatus) -> Option<Group> {
        let raftstore = &self.inner.raftstore;
        let progress = timeout(PROGRESS_MAX, raftstore.progress(PLACEMENT_REGION)).await.ok()?.ok()?;
        let now_ms = self.now_ms();
        let described = self.look(|leader| Group {
            peers: status.state.region.peers.clone(),
            leader: raftstore.store_id(),
            caught_up: caught_up(&progress, status),
            candidates: candidates(leader, &self.inner.health.lock(), now_ms),
            replicas: leader.state.settings().replicas,
        });
        described.ok()
    }

    /// What is wrong with the membership, for `nokv cluster status`.
    pub(crate) async fn members_problem(&self) -> Option<Problem> {
        let status = self.inner.raftstore.region(PLACEMENT_REGION)?;
        let cause = match self.group(&status).await {
            Some(group) => problem(&group)?,
            None => "the placement leader cannot check its members at the moment".to_owned(),
        };
        Some(Problem::warning("placement", cause, "if it lasts, check the nodes with `nokv doctor`"))
    }

    /// The nodes that clients should know beside the `voters`: the learners and, in a cluster that still depends on one
    /// node, those that are about to become learners. Some clients replace their addresses by the list of members, and
    /// refresh it only once a minute.
    pub(crate) fn future_members(&self, voters: &[StoreId]) -> Vec<(StoreId, String)> {
        let peers = self.inner.raftstore.region(PLACEMENT_REGION).map(|status| status.state.region.peers.clone());
        let others = peers.unwrap_or_default().into_iter().map(|peer| StoreId(peer.store_id));
        let others = others.filter(|store| !voters.contains(store));
        let mut future: Vec<(StoreId, String)> = others.filter_map(|it| Some((it, self.address(it)?))).collect();
        let missing = MEMBERS_MIN.saturating_sub(voters.len() + future.len());
        if missing > 0 {
            let is_new = |store: StoreId| !voters.contains(&store) && future.iter().all(|(known, _)| *known != store);
            let joined = self.look(|leader| {
                let hosts = leader.state.stores_up().filter(|it| it.label(HOSTS_LABEL).is_some() && is_new(it.id()));
                hosts.take(missing).map(|it| (it.id(), it.store.address.clone())).collect::<Vec<_>>()
            });
            future.extend(joined.unwrap_or_default());
        }
        future
    }
}

/// True while a new leader cannot know yet which stores are up.
fn awaits_heartbeats(leader: &LeaderState, now_ms: u64) -> bool {
    let is_awaited = |record: &StoreRecord| {
        leader.scheduler.last_word(record.id(), now_ms).is_none()
            && leader.scheduler.heartbeat_age_ms(record.id(), now_ms) < FIRST_HEARTBEATS_MS
    };
    leader.state.stores_up().any(is_awaited)
}

fn candidates(leader: &LeaderState, health: &StoreHealth, now_ms: u64) -> Vec<Candidate> {
    let labels = &leader.state.settings().location_labels;
    let candidate = |record: &StoreRecord| {
        let availability = match leader.scheduler.condition(&leader.state, record.id(), now_ms) {
            _ if record.state() != StoreState::Up => Availability::Removing,
            Condition::Down => Availability::Down,
            Condition::Up if health.trouble(&leader.scheduler, record.id(), now_ms).is_none() => Availability::Up,
            _ => Availability::Disconnected,
        };
        Candidate {
            store: record.id(),
            availability,
            hosts: record.label(HOSTS_LABEL).is_some(),
            location: labels.iter().map(|key| record.label(key).map(str::to_owned)).collect(),
        }
    };
    leader.state.stores().map(candidate).collect()
}

/// The members that have all that is committed, or nearly.
fn caught_up(progress: &[PeerProgress], status: &RegionStatus) -> BTreeSet<PeerId> {
    const BEHIND_MAX: u64 = 64;
    let has_it = |it: &&PeerProgress| {
        it.peer.id == status.state.peer.id
            || it.active
                && it.state == ProgressState::Replicate
                && it.matched_index + BEHIND_MAX >= status.committed_index
    };
    progress.iter().filter(has_it).map(|it| PeerId(it.peer.id)).collect()
}

fn problem(group: &Group) -> Option<String> {
    let (voters, target) = (group.voters(), group.target());
    if group.is_joint() {
        return Some("placement is changing its members".to_owned());
    }
    if voters.len() != target.len() {
        let (has, wanted) = (voters.len(), target.len());
        return Some(format!("placement has {has} of {wanted} members; it is moving to {}", listed(target)));
    }
    if voters != target {
        return Some(format!("placement is on {}; it is moving to {}", listed(voters), listed(target)));
    }
    let leaving = group.candidates.iter().filter(|it| it.hosts && it.availability == Availability::Removing);
    let leaving = Vec::from_iter(leaving.map(|it| it.store).filter(|store| voters.contains(store)));
    if !leaving.is_empty() {
        return Some(format!("placement cannot leave {}, because no successor is reachable", listed(leaving)));
    }
    let votes = |store: u64| voters.contains(&StoreId(store));
    let behind = group.peers.iter().filter(|peer| votes(peer.store_id) && !group.caught_up.contains(&PeerId(peer.id)));
    let behind: Vec<StoreId> = behind.map(|peer| StoreId(peer.store_id)).collect();
    (!behind.is_empty()).then(|| format!("placement's replica is not up to date on {}", listed(behind)))
}
