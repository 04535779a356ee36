//! The cluster version, and the rule for raising it: every store must have confirmed that it runs the new release.
//! A store's record is no proof of that, because its node may have been restarted with the old release since.

use std::collections::{BTreeMap, BTreeSet};

use nokv_engine::{WriteBatch, WriteOp};
use nokv_proto::metapb::{Store, StoreState};
use nokv_proto::version::{Disabled, Feature, Incompatible, Version};
use nokv_raftstore::StoreId;

use super::records::{Kind, Records};
use super::{Command, Refusal, State};

/// Why the cluster version was not raised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeRefusal {
    /// Upgrade that store's node.
    #[error("store {store} runs NoKV {runs}: upgrade it to {target} first")]
    Older {
        /// The store.
        store: StoreId,
        /// Its release.
        runs: Version,
        /// The release of the others.
        target: Version,
    },
    /// Start that store's node, or remove the store.
    #[error("store {0} did not confirm its version: start its node, or remove it with `nokv store remove {0}`")]
    Unconfirmed(StoreId),
    /// A store failed after the first directories were closed to the previous release. Finish the upgrade again.
    #[error(
        "the upgrade was interrupted at store {0}: other nodes may already refuse the previous release; check that \
         store's node, then run `nokv cluster upgrade finish` again"
    )]
    Interrupted(StoreId),
    /// That store has just been restarted with a newer release. Finish the upgrade again.
    #[error("store {0} has not registered its new release yet: wait a few seconds, then run the command again")]
    Unregistered(StoreId),
}

impl UpgradeRefusal {
    /// This refusal, when it comes after stores were told to close their directories.
    #[must_use]
    pub fn after_fencing(self) -> Self {
        match self {
            Self::Older { store, .. }
            | Self::Unconfirmed(store)
            | Self::Interrupted(store)
            | Self::Unregistered(store) => Self::Interrupted(store),
        }
    }
}

impl From<Disabled> for Refusal {
    fn from(disabled: Disabled) -> Self {
        Refusal::Wrong(disabled.0.refusal())
    }
}

impl Command {
    /// The feature that this command needs; [`State::decide`] refuses it while that is disabled.
    pub(super) fn feature(&self) -> Feature {
        match self {
            Command::Initialize { .. }
            | Command::Bootstrap { .. }
            | Command::PutStore { .. }
            | Command::ReplaceStores { .. }
            | Command::RemoveStore(_)
            | Command::KeepStore(_)
            | Command::SetTombstone(_)
            | Command::AllocateIds { .. }
            | Command::RaiseTimestampBound { .. }
            | Command::Report(_)
            | Command::PutSettings(_)
            | Command::AdvanceSafePoint { .. }
            | Command::HoldSafePoint { .. }
            | Command::CreateSnapshot { .. }
            | Command::DropSnapshot { .. }
            | Command::ChangeValues { .. }
            | Command::SetExternalTimestamp { .. }
            | Command::CreateKeyspace { .. }
            | Command::SetKeyspaceState { .. }
            | Command::ConfigureKeyspace { .. }
            | Command::ChangeAccess { .. } => Feature::Base,
        }
    }
}

impl State {
    /// The oldest release that a node of this cluster may run.
    pub fn cluster_version(&self) -> Version {
        Version::from_number(self.version.number)
    }

    /// True if the cluster is new and all its stores have one release: its version is raised without an administrator,
    /// as soon as all of its first members have confirmed theirs.
    pub fn finishes_automatically(&self) -> bool {
        self.version.is_automatic && self.stores.values().next().is_none_or(|first| self.is_new_release(&first.store))
    }

    /// True if the release of `store` is above the cluster version, and every registered store has it.
    fn is_new_release(&self, store: &Store) -> bool {
        let release = Version::of_field(&store.version);
        release > self.cluster_version()
            && self.stores.values().all(|record| Version::of_field(&record.store.version) == release)
    }

    /// Sets the version of a cluster that was just bootstrapped by a node of release `founder`. If `has_others`, the
    /// releases of its other first members are not known yet.
    pub fn begin_at(&mut self, founder: Version, has_others: bool, batch: &mut WriteBatch) {
        if founder > self.cluster_version() {
            self.version.is_automatic = has_others;
            self.version.number = if has_others { 0 } else { founder.to_number() };
            Records(batch).settings(&self.settings, &self.version);
        }
    }

    /// Checks the release of a store that registers. Stores of other products may report no version.
    ///
    /// # Errors
    /// [`Incompatible`].
    pub fn admit(&self, store: &Store) -> Result<(), Incompatible> {
        Version::parse(&store.version).map_or(Ok(()), |node| self.cluster_version().admit(node))
    }

    /// A new cluster with stores of different releases keeps its version until the upgrade is finished. Called
    /// before the store's record is replaced: an older leader may have written that record, and left the flag set.
    pub(super) fn note_release(&mut self, store: &Store, batch: &mut WriteBatch) {
        if self.version.is_automatic && !self.is_new_release(store) {
            self.version.is_automatic = false;
            Records(batch).settings(&self.settings, &self.version);
        }
    }

    /// The stores that must confirm an upgrade: all that are not removed, all that hold a replica even if they have
    /// never registered, and placement's `members`, which may include a removed store.
    pub fn upgrade_participants(&self, members: &[StoreId]) -> BTreeSet<StoreId> {
        let is_removed = |store| self.store(store).is_some_and(|record| record.state() == StoreState::Tombstone);
        let stores = self.stores.keys().copied().chain(self.regions.stores()).filter(|store| !is_removed(*store));
        stores.chain(members.iter().copied()).collect()
    }

    /// The version to which the cluster can be raised, given the releases that stores have just `confirmed`. It is the
    /// current one if no store is ahead of it.
    ///
    /// # Errors
    /// [`UpgradeRefusal`].
    pub fn upgrade_target(
        &self,
        members: &[StoreId],
        confirmed: &BTreeMap<StoreId, Version>,
    ) -> Result<Version, UpgradeRefusal> {
        let participants = self.upgrade_participants(members);
        let registered = |store: &StoreId| self.store(*store).map(|record| Version::of_field(&record.store.version));
        let target = participants.iter().filter_map(registered).fold(self.cluster_version(), Version::max);
        if target == self.cluster_version() {
            // A node serves before it has registered, so its record may still have the previous release.
            let ahead = participants.into_iter().find(|store| confirmed.get(store).is_some_and(|live| *live > target));
            return ahead.map_or(Ok(target), |store| Err(UpgradeRefusal::Unregistered(store)));
        }
        for store in participants {
            let runs = registered(&store).zip(confirmed.get(&store)).map(|(record, live)| record.min(*live));
            match runs {
                None => return Err(UpgradeRefusal::Unconfirmed(store)),
                Some(runs) if runs < target => return Err(UpgradeRefusal::Older { store, runs, target }),
                Some(_) => {}
            }
        }
        Ok(target)
    }

    /// Raises the cluster version, and returns it. `fenced` has the oldest release that each store's directory accepts,
    /// so none of them can be restarted with an older one, which would drop the version from the settings record.
    ///
    /// # Errors
    /// [`UpgradeRefusal`]; nothing was changed.
    pub fn finish_upgrade(
        &mut self,
        members: &[StoreId],
        fenced: &BTreeMap<StoreId, Version>,
        batch: &mut WriteBatch,
    ) -> Result<Version, UpgradeRefusal> {
        let target = self.upgrade_target(members, fenced)?;
        if target > self.cluster_version() {
            (self.version.number, self.version.is_automatic) = (target.to_number(), false);
            Records(batch).settings(&self.settings, &self.version);
        }
        Ok(target)
    }

    /// Checks that every release in the cluster can read the records of `batch`; the last check before it is proposed.
    ///
    /// # Errors
    /// [`Disabled`]: the code that wrote a record did not check its feature. The state must be loaded again.
    pub fn check_records(&self, batch: &WriteBatch) -> Result<(), Disabled> {
        let kind = |op| match op {
            WriteOp::Put { key, .. } => Kind::of(*key.first()?),
            _ => None,
        };
        batch.ops().flatten().filter_map(kind).try_for_each(|kind| self.cluster_version().require(kind.feature()))
    }
}
