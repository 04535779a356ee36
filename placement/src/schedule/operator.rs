//! An operator: its steps, the reason for it, and its timeout. It ends by itself when its steps are done, when its time
//! is over, or when the region has changed in another way.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use nokv_proto::metapb::RegionEpoch;
use nokv_raftstore::{PeerId, RegionExt as _, RegionId, StoreId};

use super::{NextStep, Step};
use crate::regions::{RegionInfo, RegionMap};

/// Purpose of an operator. The order is that of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A replica is missing, too many, badly placed, or on a store that is given up.
    Repair,
    /// A store leaves.
    Drain,
    /// A store has more data than others.
    Balance,
    /// A store leads more regions than others.
    Leader,
    /// A region is busier than others.
    Hot,
    /// A region is small.
    Merge,
    /// A client asked that regions be scattered, or a sharded space is uneven.
    Scatter,
    /// A client asked that a region be split, or it spans the boundary of a keyspace or shard.
    Split,
}

/// Outcome of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// All its steps are done.
    Done,
    /// Its time is over.
    TimedOut,
    /// It does not fit the region any more, or has no point.
    Cancelled,
}

/// A decision about one region that is in flight.
#[derive(Clone, Debug, PartialEq)]
pub struct Operator {
    /// The region.
    pub region: RegionId,
    /// Its purpose.
    pub kind: Kind,
    /// The reason, for people.
    pub reason: String,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// Index of the step in flight.
    pub at: usize,
    /// The region's epoch when it was decided.
    pub epoch: RegionEpoch,
    /// Time of the decision, in milliseconds.
    pub began_ms: u64,
    /// Time at which it is given up, in milliseconds.
    pub until_ms: u64,
    pub(super) new_peers: BTreeMap<StoreId, PeerId>,
    pub(super) split_keys: Vec<Bytes>,
}

/// An operator that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Ended {
    /// The operator.
    pub operator: Operator,
    /// Its outcome.
    pub outcome: Outcome,
    /// The reason, for people; empty if it is done.
    pub why: &'static str,
    /// Time of its end, in milliseconds.
    pub at_ms: u64,
}

impl Operator {
    pub(super) fn new_peer(&self, store: StoreId) -> Option<PeerId> {
        self.new_peers.get(&store).copied()
    }

    /// The step in flight; `None` = all are done.
    pub fn current(&self) -> Option<Step> {
        self.steps.get(self.at).copied()
    }

    /// The steps that are not known to be done.
    pub fn remaining(&self) -> &[Step] {
        self.steps.get(self.at..).unwrap_or_default()
    }

    /// Next step for the region's leader.
    pub(super) fn next_step(&self, info: &RegionInfo, map: &RegionMap) -> Option<NextStep> {
        let step = self.current()?.operator_step(self, info, map)?;
        let (leader, reason) = (info.leader?, self.reason.clone());
        Some(NextStep { region: self.region, epoch: info.region.epoch(), leader, step, reason })
    }

    /// The store whose voter is replaced by the promotion in flight, if that promotion is part of a move.
    pub(super) fn replaced_voter(&self) -> Option<StoreId> {
        match self.remaining() {
            [Step::Promote(_), Step::Remove(from), ..]
            | [Step::Promote(_), Step::Transfer(_), Step::Remove(from), ..] => Some(*from),
            _ => None,
        }
    }

    /// Skips the steps that are done.
    pub(super) fn advance(&mut self, info: &RegionInfo) {
        while self.current().is_some_and(|step| step.is_done(self, info)) {
            self.at += 1;
        }
    }

    /// Reason to end the operator, if it no longer fits the region.
    pub(super) fn misfit(&self, info: &RegionInfo) -> Option<&'static str> {
        let current = self.current()?;
        let epoch = info.region.epoch();
        let done = self.steps.iter().take(self.at);
        let expected = self.epoch.conf_ver + done.map(|step| step.membership_changes()).sum::<u64>();
        if epoch.version != self.epoch.version {
            return Some("the region's range changed");
        }
        // A voter may be demoted before it is removed. In a joint change, that and leaving the joint state count twice.
        let is_demoted = |step: &&Step| match step {
            Step::Remove(store) => info.voters().all(|peer| peer.store_id != store.0),
            _ => false,
        };
        let demotions = 2 * self.steps.iter().filter(is_demoted).count() as u64;
        if !(expected..=expected + demotions).contains(&epoch.conf_ver) && !info.is_joint() {
            return Some("the region's membership was changed concurrently");
        }
        current.is_vain(info)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Repair => "repair",
            Kind::Drain => "drain",
            Kind::Balance => "balance",
            Kind::Leader => "leader",
            Kind::Hot => "hot",
            Kind::Merge => "merge",
            Kind::Scatter => "scatter",
            // Programs compare this text; it was the first name of this kind.
            Kind::Split => "cut",
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outcome::Done => "done",
            Outcome::TimedOut => "timed out",
            Outcome::Cancelled => "cancelled",
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::AddLearner(store) => write!(f, "add a learner on store {store}"),
            Step::Promote(store) => write!(f, "promote the peer on store {store} to voter"),
            Step::Transfer(store) => write!(f, "transfer the leader to store {store}"),
            Step::Remove(store) => write!(f, "remove the peer on store {store}"),
            Step::Split => f.write_str("split"),
            Step::MergeInto(region) => write!(f, "merge into region {region}"),
            Step::TakeIn(region) => write!(f, "absorb region {region}"),
        }
    }
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "region {} {} ({}):", self.region, self.kind, self.reason)?;
        for (at, step) in self.steps.iter().enumerate() {
            f.write_str(if at == 0 { " " } else { ", " })?;
            if at == self.at {
                f.write_str("> ")?;
            }
            write!(f, "{step}")?;
        }
        Ok(())
    }
}
