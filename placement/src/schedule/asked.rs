//! Operators on request: split regions at certain keys, before much is written between them, and scatter regions over
//! the stores, since they will be busy at the same time.
//!
//! Scattering is by groups: each region goes where the fewest peers of its group were sent, and is led where the fewest
//! of its leaders were. The size and load of each region do not matter: it is for regions that are empty yet.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_raftstore::{RegionExt as _, RegionId, StoreId};

use super::balance::stores_of;
use super::place::Look;
use super::plan::{Plan, move_to};
use super::{Kind, NextStep, PeerIds, Scheduler, Step};
use crate::regions::RegionInfo;
use crate::state::State;

/// Groups that are remembered.
const GROUPS_MAX: usize = 64;

/// Reason why a request for a region is refused. Nothing has changed then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unwilling {
    /// The region is not in the map. Look it up again.
    #[error("there is no such region")]
    NoRegion,
    /// An operator is running on it, a replica is missing, or its stores have no room. Ask again later.
    #[error("the region is busy, lacks a replica, or its stores are at their operator limit; retry later")]
    NotNow,
}

/// Number of peers and leaders of a group sent to each store.
type Sent = BTreeMap<StoreId, (u64, u64)>;

/// The groups by name, and which of them were used last.
#[derive(Debug, Default)]
pub(super) struct Groups {
    by_name: BTreeMap<String, (u64, Sent)>,
    uses: u64,
}

impl Groups {
    fn sent(&mut self, name: &str) -> &mut Sent {
        self.uses += 1;
        if !self.by_name.contains_key(name)
            && self.by_name.len() >= GROUPS_MAX
            && let Some(oldest) = self.by_name.iter().min_by_key(|(_, (used, _))| *used).map(|(name, _)| name.clone())
        {
            self.by_name.remove(&oldest);
        }
        let group = self.by_name.entry(name.to_owned()).or_default();
        group.0 = self.uses;
        &mut group.1
    }
}

impl Scheduler {
    /// Scatters a region among those of its group. Its leader gets the first step with its next heartbeat.
    ///
    /// # Errors
    /// [`Unwilling`].
    pub fn scatter(
        &mut self,
        state: &State,
        id: RegionId,
        group: &str,
        now_ms: u64,
        ids: &mut PeerIds<'_>,
    ) -> Result<(), Unwilling> {
        let info = state.regions().get(id).ok_or(Unwilling::NoRegion)?;
        let look = self.look(state, now_ms);
        if !self.may_be_asked(&look, info) {
            return Err(Unwilling::NotNow);
        }
        let sent = self.groups.sent(group).clone();
        let (stores, leader) = spread(&look, info, &sent);
        let mut steps = move_to(&look, info, &stores, leader);
        if info.leader_store() != Some(leader) && !steps.contains(&Step::Transfer(leader)) {
            steps.push(Step::Transfer(leader));
        }
        if !steps.is_empty() {
            let plan = Plan::new(Kind::Scatter, format!("scatter of group {group:?}"), info, steps);
            self.admit(&look, plan, ids).ok_or(Unwilling::NotNow)?;
        }
        let sent = self.groups.sent(group);
        stores.iter().for_each(|store| sent.entry(*store).or_default().0 += 1);
        sent.entry(leader).or_default().1 += 1;
        Ok(())
    }

    /// Splits a region at these keys, which lie within it. The step is for its leader, at once; its next heartbeat
    /// brings the same.
    ///
    /// # Errors
    /// [`Unwilling`].
    pub fn split(
        &mut self,
        state: &State,
        id: RegionId,
        keys: Vec<Bytes>,
        now_ms: u64,
    ) -> Result<Option<NextStep>, Unwilling> {
        let info = state.regions().get(id).ok_or(Unwilling::NoRegion)?;
        let look = self.look(state, now_ms);
        if info.leader.is_none() || self.operators.contains_key(&id) {
            return Err(Unwilling::NotNow);
        }
        let reason = format!("split requested at {} keys", keys.len());
        let plan = Plan { split_keys: keys, ..Plan::new(Kind::Split, reason, info, vec![Step::Split]) };
        let operator = self.admit(&look, plan, &mut || None).ok_or(Unwilling::NotNow)?;
        Ok(operator.next_step(info, state.regions()))
    }

    /// True if an operator on request may start. A region in its cooldown qualifies: a client wants it moved.
    pub(super) fn may_be_asked(&self, look: &Look<'_>, info: &RegionInfo) -> bool {
        info.leader.is_some()
            && info.is_whole()
            && info.learners().next().is_none()
            && !self.operators.contains_key(&info.id())
            && stores_of(info).iter().all(|store| look.is_up(*store))
    }
}

/// Target stores for the region's peers, and for its leader.
fn spread(look: &Look<'_>, info: &RegionInfo, sent: &Sent) -> (Vec<StoreId>, StoreId) {
    let of = |store: &StoreId| sent.get(store).copied().unwrap_or_default();
    let mut stores = stores_of(info);
    for at in 0..stores.len() {
        let Some(here) = stores.get(at).copied() else { break };
        let others: Vec<StoreId> = stores.iter().copied().filter(|store| *store != here).collect();
        let isolation = look.isolation(here, &others);
        let fits = |store: &StoreId| {
            !stores.contains(store)
                && info.region.peer_on(*store).is_none()
                && look.may_receive(*store)
                && look.isolation(*store, &others) >= isolation
        };
        let free = look.up().into_iter().filter(fits);
        let best = free.min_by_key(|store| (of(store).0, look.load(*store), *store));
        if let Some(to) = best.filter(|to| of(to).0 < of(&here).0)
            && let Some(place) = stores.get_mut(at)
        {
            *place = to;
        }
    }
    let leads = info.leader_store();
    let may_lead = |store: &&StoreId| leads == Some(**store) || look.takes_leaders(**store);
    let leader = stores.iter().filter(may_lead).min_by_key(|it| (of(it).1, Reverse(leads == Some(**it)), **it));
    // If the leader moves away, one of the new stores must lead, even if none is eligible at the moment.
    let leader = leader.or(stores.first()).copied().unwrap_or_default();
    (stores, leader)
}
