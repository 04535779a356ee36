//! Which location this is, which cluster may write to it, and in which history.
//!
//! ```text
//!   owners/EPOCH-CLUSTER-SEQUENCE-HISTORY-WRITER-RECEIPTS-LOCATION     a claim; its name says everything
//!   owners/0-CLUSTER-SEQUENCE-HISTORY-WRITER-RECEIPTS-LOCATION-OWNER   a guest's claim, which release 0.4 ignores
//! ```
//!
//! The owner writes a new claim before each manifest and each segment.
//! A target has no conditional writes. So no claim is ever rewritten, and a delayed one cannot undo a later one.
//! The envelope of the last claim records the fingerprint of the location's key.
//!
//! A cluster that was restored from the location may write as a guest: in its own history, without becoming the owner.
//!
//! The `cluster_id` of manifests, plans and logs names a history. A cluster's first history has the cluster's id. After
//! a loss of commits the cluster writes under a new id, so that no chain, log or retention spans two histories.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nokv_engine::failpoint;
use nokv_proto::history::Position;
use nokv_proto::nokvpb::Lineage;
use nokv_proto::nokvpb::history::Cause;

use crate::failpoints::{CONTINUE_ENDED_HISTORY, IGNORE_IDENTITY, IGNORE_OWNER};
use crate::{EncryptionKey, Entry, Error, Result, State, Storage, envelope};

const FOLDER: &str = "owners";

/// A cluster's statement that it writes to a location. The greatest one is the owner's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// Raised by each change of the owner.
    epoch: u64,
    /// The cluster.
    pub cluster_id: u64,
    /// Raised by each claim.
    sequence: u64,
    /// The id under which it writes backups and its log.
    pub history: u64,
    /// The last entry of its lineage.
    writer: u64,
    /// Its lineage's receipts, raised for this claim. An earlier copy of its disks has fewer.
    pub receipts: u64,
    /// The identity of the location.
    pub location: u64,
    /// The owner, if the cluster writes as a guest; otherwise 0.
    pub guest_of: u64,
}

impl Claim {
    fn name(&self) -> String {
        let Self { epoch, cluster_id, sequence, history, writer, receipts, location, guest_of } = self;
        let name = format!("{FOLDER}/{epoch}-{cluster_id}-{sequence}-{history}-{writer}-{receipts}-{location}");
        if *guest_of == 0 { name } else { format!("{name}-{guest_of}") }
    }

    /// True if a cluster with this lineage has all that was written under this claim.
    fn is_continued_by(&self, lineage: &Lineage) -> bool {
        let mut later = lineage.histories.iter().skip_while(|it| it.id != self.writer).skip(1);
        lineage.check_receipt(Position { history: self.writer, timestamp: 0 }, self.receipts).is_ok()
            && later.all(|it| match it.cause() {
                // Increments and the log treat a restore like a range deletion.
                Cause::Created | Cause::Election | Cause::Restore => true,
                Cause::Recovery | Cause::Salvage | Cause::Rejoin => false,
                Cause::Standby | Cause::Promotion => it.branch_ts != 0,
            })
    }

    fn parse(file: &str) -> Option<Self> {
        let mut numbers: Vec<u64> = file.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let guest_of = if numbers.len() == 8 { numbers.pop().filter(|&owner| owner != 0)? } else { 0 };
        let [epoch, cluster_id, sequence, history, writer, receipts, location] = numbers.try_into().ok()?;
        Some(Self { epoch, cluster_id, sequence, history, writer, receipts, location, guest_of })
    }
}

/// The claims of a location.
#[derive(Clone, Debug)]
pub struct Owners(Vec<Claim>);

impl Owners {
    /// The owner's claim; `None` in a location that is new, or that only release 0.3 has used.
    pub fn current(&self) -> Option<Claim> {
        self.0.iter().copied().filter(|claim| claim.guest_of == 0).max()
    }

    /// The file of the last claim.
    pub fn last_file(&self) -> Option<String> {
        self.0.iter().max_by_key(|claim| claim.sequence).map(Claim::name)
    }

    /// True if the last claim of `history` is a guest's.
    pub fn is_guest(&self, history: u64) -> bool {
        let last = self.0.iter().filter(|claim| claim.history == history).max_by_key(|claim| claim.sequence);
        last.is_some_and(|claim| claim.guest_of != 0)
    }

    /// True if the cluster was restored from this location. A former owner is never a guest: a take-over stops it.
    fn admits_guest(&self, Claimant { cluster_id, lineage, .. }: &Claimant, owner: u64) -> bool {
        let own = Vec::from_iter(self.0.iter().filter(|claim| claim.cluster_id == *cluster_id));
        if !own.is_empty() {
            return own.iter().all(|claim| claim.guest_of != 0);
        }
        let mut parents = lineage.histories.iter().filter_map(|it| it.restored_from).map(|parent| parent.cluster_id);
        parents.any(|parent| parent == owner || self.0.iter().any(|claim| claim.cluster_id == parent))
    }

    /// The cluster that has written a history.
    pub fn cluster_of(&self, history: u64) -> u64 {
        self.0.iter().find(|claim| claim.history == history).map_or(history, |claim| claim.cluster_id)
    }

    /// Of the last claims of a cluster's histories, the one that is latest in its lineage.
    fn nearest(&self, Claimant { cluster_id, lineage, .. }: &Claimant) -> Option<Claim> {
        let is_last =
            |it: &Claim| self.0.iter().all(|other| other.history != it.history || other.sequence <= it.sequence);
        let own = self.0.iter().copied().filter(|claim| claim.cluster_id == *cluster_id && is_last(claim));
        own.max_by_key(|claim| (lineage.histories.iter().position(|it| it.id == claim.writer), *claim))
    }
}

/// A cluster that wants to write to a location.
#[derive(Clone, Debug, Default)]
pub struct Claimant {
    /// Its id.
    pub cluster_id: u64,
    /// Its lineage.
    pub lineage: Lineage,
    /// The identity that it has found at this URL before.
    pub known: Option<u64>,
    /// A random number for new ids.
    pub random: u64,
    /// Accept any identity, and replace any owner.
    pub take_over: bool,
}

/// Why a cluster may not write to a location.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// Another cluster owns it.
    #[error(
        "belongs to cluster {0}; choose another location, or add --take-over if this cluster replaces that cluster, \
         whose backups then stop"
    )]
    Foreign(u64),
    /// It is empty, or another location is in its place.
    #[error(
        "is not the one that this cluster has used; check that it is mounted on every node, or add --take-over if it \
         was emptied or replaced on purpose"
    )]
    Replaced,
}

/// A history that has a complete backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// The `cluster_id` of its manifests and of its log.
    pub id: u64,
    /// The cluster that has written it.
    pub cluster_id: u64,
    /// Its oldest backup.
    pub from: u64,
    /// Its newest backup, or the end of its log.
    pub to: u64,
    /// True if it is the one that the location's owner has claimed last.
    pub is_current: bool,
}

#[doc(hidden)]
impl Storage {
    /// The claims, with one request.
    pub async fn owners(&self) -> Result<Owners> {
        Ok(Owners(self.target.list(FOLDER).await?.files.iter().filter_map(|file| Claim::parse(file)).collect()))
    }

    /// The claim that must be stored before `claimant` writes. Fails if the location has another key.
    pub async fn claim_for(&self, owners: &Owners, claimant: &Claimant) -> Result<std::result::Result<Claim, Denied>> {
        let &Claimant { cluster_id, ref lineage, known, random, take_over } = claimant;
        let owner = match owners.current() {
            Some(claim) => claim,
            None => {
                // It also checks the key, which no claim records yet.
                let last_writer = self.last_writer(owners).await?;
                let cluster_id = if take_over { 0 } else { last_writer.unwrap_or(cluster_id) };
                Claim { cluster_id, location: random, ..Claim::default() }
            }
        };
        let found = known.filter(|&known| owners.0.iter().any(|claim| claim.location == known));
        if found != known && !take_over && !failpoint::is_on(IGNORE_IDENTITY) {
            return Ok(Err(Denied::Replaced));
        }
        let is_foreign = owner.cluster_id != cluster_id && !take_over && !failpoint::is_on(IGNORE_OWNER);
        // A guest's claim cannot name an owner with the id 0.
        if is_foreign && (owner.cluster_id == 0 || !owners.admits_guest(claimant, owner.cluster_id)) {
            return Ok(Err(Denied::Foreign(owner.cluster_id)));
        }
        self.check_key(owners).await?;
        let epoch = owner.epoch.saturating_add(u64::from(owner.cluster_id != cluster_id));
        let (epoch, guest_of) = if is_foreign { (0, owner.cluster_id) } else { (epoch, 0) };
        let (writer, receipts) = (lineage.current(), lineage.receipts);
        let (mut history, continues) = match owners.nearest(claimant) {
            Some(claim) => (claim.history, claim.is_continued_by(lineage)),
            None => {
                let newest = self.newest(&|entry| entry.history() == Some(cluster_id)).await?.map_or(0, |it| it.id);
                let timestamp = self.log(cluster_id).await?.end().max(newest);
                (cluster_id, lineage.check(Position { history: 0, timestamp }).is_ok())
            }
        };
        if !continues && !failpoint::is_on(CONTINUE_ENDED_HISTORY) {
            history = if owners.0.iter().any(|claim| claim.history == writer) { random } else { writer };
        }
        let sequence = owners.0.iter().fold(0, |last, claim| claim.sequence.max(last)).saturating_add(1);
        Ok(Ok(Claim {
            epoch,
            cluster_id,
            sequence,
            history,
            writer,
            receipts,
            location: found.unwrap_or(owner.location),
            guest_of,
        }))
    }

    /// Compares the key with the fingerprint in the last intact claim.
    async fn check_key(&self, owners: &Owners) -> Result<()> {
        let mut claims = owners.0.clone();
        claims.sort_by_key(|claim| Reverse(claim.sequence));
        for claim in claims {
            let name = claim.name();
            let file = match self.target.get(&name).await {
                // Later claims have replaced it.
                Err(Error::NotFound { .. }) => continue,
                file => file?,
            };
            if matches!(envelope::unseal(&name, &file, None), Err(Error::Damaged { .. })) {
                continue;
            }
            let keys = [envelope::fingerprint(&file), self.key.as_ref().map(EncryptionKey::fingerprint)];
            let [recorded, own] = keys.map(|it| it.map_or_else(|| "no key".to_owned(), |it| format!("key {it}")));
            if recorded != own {
                return Err(Error::Refused(format!(
                    "the backup location is written with {recorded}, but this node has {own}; correct \
                     --backup-key-file on every node, or use a new location"
                )));
            }
            break;
        }
        Ok(())
    }

    /// Stores `claim`, and deletes the earlier claims of its history.
    pub async fn write_claim(&self, owners: &Owners, claim: &Claim) -> Result<()> {
        self.write(&claim.name(), &[]).await?;
        // The one before it stays: a listing of a directory may miss both a new file and a deleted one.
        let mut earlier = Vec::from_iter(owners.0.iter().filter(|it| it.history == claim.history));
        earlier.sort();
        earlier.pop();
        for old in earlier.into_iter().rev() {
            // It does no harm, and the next claim tries again. A location may deny all deletions.
            if self.target.delete(&old.name()).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// The owner of a location without claims: the cluster with the newest backup or log, unless it is a guest.
    async fn last_writer(&self, owners: &Owners) -> Result<Option<u64>> {
        let tells = |it: &Entry| {
            it.history().is_some_and(|history| !owners.is_guest(history))
                || matches!(it.state, State::Damaged(Error::WrongKey { .. } | Error::Refused(_)))
        };
        let mut last = match self.newest(&tells).await? {
            Some(Entry { state: State::Damaged(error), .. }) => return Err(error),
            entry => entry.and_then(|entry| Some((entry.id, entry.history()?))),
        };
        for cluster_id in self.log_clusters().await? {
            let end = self.log(cluster_id).await?.end();
            last = last.max((end != 0 && !owners.is_guest(cluster_id)).then_some((end, cluster_id)));
        }
        Ok(last.map(|(_, cluster_id)| cluster_id))
    }

    /// The histories that have a complete backup among `entries`, oldest first.
    pub async fn histories(&self, entries: &[Entry]) -> Result<Vec<History>> {
        let (owners, mut spans, mut histories) = (self.owners().await?, BTreeMap::new(), Vec::new());
        for entry in entries {
            if let State::Complete(backup) = entry.state {
                spans.entry(backup.cluster_id).or_insert((entry.id, 0)).1 = entry.id;
            }
        }
        for (id, (from, newest)) in spans {
            let to = self.log(id).await?.end().max(newest);
            let is_current = owners.current().is_some_and(|claim| claim.history == id);
            histories.push(History { id, cluster_id: owners.cluster_of(id), from, to, is_current });
        }
        histories.sort_by_key(|history| history.from);
        Ok(histories)
    }
}
