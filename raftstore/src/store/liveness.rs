//! Liveness of the other stores, for hibernated regions: each raft loop sends a message to each other store from time
//! to time, whatever its regions do. If a store is disconnected, or comes back as another process, the regions that it
//! led are woken, and look for a leader as if they had been active all the time. If it was only late, those that have
//! not begun to look for one hibernate again.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::metapb::Peer as Member;
use nokv_proto::raft_serverpb::{ExtraMessage, RaftMessage};
use nokv_transport::{RegionId, StoreId};

use super::Store;
use crate::RegionExt;
use crate::log_sizes::LogPressure;
use crate::peer::{Addressed, Peer, STRAY_TICKS};

/// No region has this id: a message for it is one store's word to another. (Not 0, by which the network knows what is
/// malformed.)
const NO_REGION: u64 = u64::MAX;
/// Interval between surveys of the stores that share a region with this one, in ticks.
const SURVEY_TICKS: usize = 10;
/// A hibernated replica asks whether it still is a member at most once in so many ticks.
const UNSURE_TICKS: usize = 100;
/// Raft loops that have said nothing for so many ticks are forgotten: their store may have fewer now.
const FORGOTTEN_AFTER_TICKS: usize = 1_000;

/// Liveness of the other stores.
#[derive(Debug)]
pub(super) struct Liveness {
    /// Id of this process: no two of a store begin at the same time.
    life: u64,
    /// By store and raft loop.
    heard: BTreeMap<(StoreId, u64), Heard>,
    /// Those that share a region with this one.
    others: BTreeSet<StoreId>,
    ticks: usize,
}

impl Liveness {
    pub(super) fn new(life: u64) -> Self {
        Self { life, heard: BTreeMap::new(), others: BTreeSet::new(), ticks: 0 }
    }
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    /// Id of its process.
    life: u64,
    missed_ticks: usize,
    log_pressure: LogPressure,
}

impl Store {
    /// A tick: says a word to the others if it is time, and wakes the regions of those that are disconnected.
    pub(super) fn tick_liveness(&mut self) {
        let config = &self.context.config;
        if config.hibernate_after_ticks == 0 {
            return;
        }
        let (beat_ticks, missed_ticks_max) = (config.heartbeat_ticks, config.missed_ticks_max());
        if self.liveness.ticks.is_multiple_of(SURVEY_TICKS) {
            self.survey();
            self.check_one_hibernated();
            self.note_hibernated_strays();
        }
        if self.liveness.ticks.is_multiple_of(beat_ticks) {
            let words: Vec<_> = self.liveness.others.iter().map(|to| (*to, self.word_to(*to))).collect();
            self.outbox.extend(words);
        }
        self.liveness.ticks += 1;
        let mut disconnected = BTreeSet::new();
        for ((store, _), heard) in &mut self.liveness.heard {
            heard.missed_ticks += 1;
            if heard.missed_ticks == missed_ticks_max {
                disconnected.insert(*store);
            }
        }
        self.liveness.heard.retain(|_, heard| heard.missed_ticks < FORGOTTEN_AFTER_TICKS);
        for store in disconnected {
            self.wake_followers_of(store, missed_ticks_max);
        }
    }

    /// Another store's word.
    pub(super) fn store_spoke(&mut self, message: &RaftMessage) {
        let Some(from) = message.from_peer else { return };
        let life = message.extra_msg.as_ref().map_or(0, |word| word.index);
        let log_pressure = message.extra_msg.as_ref().map_or_else(LogPressure::default, |word| LogPressure {
            compact_from: word.nokv_compact_from,
            force_from: word.nokv_force_from,
        });
        let heard = Heard { life, missed_ticks: 0, log_pressure };
        let store = StoreId(from.store_id);
        let before = self.liveness.heard.insert((store, from.id), heard);
        let is_new = before.is_none_or(|before| before.life != life);
        if is_new {
            // Its members may lack what they had; a learner would wait for ever, since it never campaigns.
            self.wake_leaders_with(store);
        }
        let Some(before) = before else { return };
        if is_new {
            // Its leaders know nothing of that any more.
            self.wake_followers_of(store, 0);
        } else if before.missed_ticks >= self.context.config.missed_ticks_max() && self.is_heard(store) {
            self.peers.values_mut().filter(|peer| peer.leader_store() == Some(store)).for_each(Peer::hibernate_again);
        }
    }

    /// A message about hibernation, from one peer to another. It wakes nobody.
    pub(super) fn whisper(&mut self, message: &RaftMessage, asks: bool) {
        let is_heard = message.from_peer.is_some_and(|from| self.is_heard(StoreId(from.store_id)));
        let Some(peer) = self.peers.get_mut(&RegionId(message.region_id)) else { return };
        if peer.addressed(message) != Addressed::Me {
            return;
        }
        if asks {
            self.outbox.extend(peer.asked_to_hibernate(message, is_heard));
        } else {
            peer.agreed_to_hibernate(message);
        }
    }

    /// What each raft loop of another store needs compacted, if it has spoken lately.
    pub(super) fn log_pressures_of_others(&self) -> impl Iterator<Item = (StoreId, LogPressure)> {
        let missed_ticks_max = self.context.config.missed_ticks_max();
        let recent = self.liveness.heard.iter().filter(move |(_, heard)| heard.missed_ticks < missed_ticks_max);
        recent.map(|((store, _), heard)| (*store, heard.log_pressure))
    }

    /// Whether every raft loop of `store` has spoken lately.
    fn is_heard(&self, store: StoreId) -> bool {
        let missed_ticks_max = self.context.config.missed_ticks_max();
        let mut loops = self.liveness.heard.range((store, 0)..=(store, u64::MAX)).map(|(_, heard)| heard).peekable();
        loops.peek().is_some() && loops.all(|heard| heard.missed_ticks < missed_ticks_max)
    }

    fn wake_followers_of(&mut self, store: StoreId, missed_ticks: usize) {
        let follows = |peer: &Peer| peer.is_hibernated() && peer.leader_store() == Some(store);
        for (region, peer) in self.peers.iter_mut().filter(|(_, peer)| follows(peer)) {
            peer.miss_leader(missed_ticks);
            self.dirty.insert(*region);
        }
    }

    /// Wakes the regions that are led here and have a member on `store`.
    fn wake_leaders_with(&mut self, store: StoreId) {
        let has = |peer: &Peer| peer.is_hibernated() && peer.leads() && peer.region().peer_on(store).is_some();
        for (region, peer) in self.peers.iter_mut().filter(|(_, peer)| has(peer)) {
            peer.wake();
            self.dirty.insert(*region);
        }
    }

    fn survey(&mut self) {
        let me = self.context.delegates.store();
        let members = self.peers.values().flat_map(|peer| &peer.region().peers);
        self.liveness.others = members.map(|member| StoreId(member.store_id)).filter(|store| *store != me).collect();
    }

    /// A hibernated replica that missed its removal would wait for ever. They ask in turn, so that the cost does not
    /// grow with their number.
    fn check_one_hibernated(&mut self) {
        let due = self.peers.values_mut().filter(|peer| peer.unsure_ticks() >= UNSURE_TICKS);
        let longest = due.max_by_key(|peer| peer.unsure_ticks());
        self.outbox.extend(longest.into_iter().flat_map(Peer::doubts_in_hibernation));
    }

    /// A hibernated replica expects no messages, so it is stray if the stores of all other members are silent.
    fn note_hibernated_strays(&self) {
        let is_silent = |member: &Member| {
            let store = StoreId(member.store_id);
            let mut loops = self.liveness.heard.range((store, 0)..=(store, u64::MAX));
            loops.all(|(_, heard)| heard.missed_ticks >= STRAY_TICKS)
        };
        for peer in self.peers.values().filter(|peer| peer.hibernated_ticks() >= STRAY_TICKS) {
            let members = &peer.region().peers;
            let are_silent = members.iter().all(|member| member.id == peer.id().0 || is_silent(member));
            peer.delegate().set_stray(members.len() > 1 && are_silent);
        }
    }

    fn word_to(&self, to: StoreId) -> RaftMessage {
        let slot = self.context.slot as u64;
        let word = ExtraMessage {
            index: self.liveness.life,
            nokv_compact_from: self.log_pressure.compact_from,
            nokv_force_from: self.log_pressure.force_from,
            ..ExtraMessage::default()
        };
        RaftMessage {
            region_id: NO_REGION,
            from_peer: Some(Member { id: slot, store_id: self.context.delegates.store().0, ..Member::default() }),
            to_peer: Some(Member { store_id: to.0, ..Member::default() }),
            extra_msg: Some(word.into()),
            ..RaftMessage::default()
        }
    }
}

/// Whether a message is one store's word to another.
pub(crate) fn is_store_message(message: &RaftMessage) -> bool {
    message.region_id == NO_REGION
}
