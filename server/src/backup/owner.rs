//! The checks before a cluster changes a location: it is the one that the cluster knows, the cluster owns it, and every
//! store reaches it. They also tell in which history the cluster writes. Below cluster version 0.4 there are none.

use std::time::Duration;

use futures_util::future::try_join_all;
use nokv_backup::failpoints::IGNORE_IDENTITY;
use nokv_backup::{Claim, Claimant, Denied, Error, Locations, Owners, Storage};
use nokv_engine::{Engine, failpoint};
use nokv_placement::state::{EventKind, State};
use nokv_proto::errors::is_permanent;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::{ExportRangeRequest, LogBackupTask, Problem};
use nokv_proto::version::Feature;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::BackupError;
use super::coordinator::Result;
use crate::placement::Placement;

/// A store that takes longer is skipped: backups must go on while one is down. It checks again before it writes.
const PROBE_WAIT: Duration = Duration::from_secs(3);

/// What a coordinator is about to do in its location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Look or delete. The check writes nothing, since the location may be full.
    Look,
    /// Write what was committed before this moment.
    Write,
    /// Start a backup.
    Start,
}

/// A location as placement's leader sees it.
pub(crate) struct Owner<'a, E: Engine> {
    pub(crate) placement: &'a Placement<E>,
    pub(crate) storage: &'a Storage,
    pub(crate) location: &'a str,
}

/// The claim that the cluster needs, and what it follows from.
struct Needed {
    claim: Claim,
    claimant: Claimant,
    owners: Owners,
}

/// The history in which `task` writes.
pub(crate) fn history_of(task: &LogBackupTask, cluster_id: u64) -> u64 {
    if task.history == 0 { cluster_id } else { task.history }
}

impl<E: Engine> Owner<'_, E> {
    /// The history in which the cluster writes, or would after a take-over. It changes nothing.
    pub(crate) async fn look(&self, take_over: bool) -> Result<u64> {
        Ok(self.role(take_over).await?.0)
    }

    /// The same history, and the owner of the location if the cluster is a guest there.
    pub(super) async fn role(&self, take_over: bool) -> Result<(u64, Option<u64>)> {
        let claim = self.needed(take_over).await?.map(|needed| needed.claim);
        let owner = claim.map(|claim| claim.guest_of).filter(|&owner| owner != 0);
        Ok((claim.map_or(self.placement.cluster_id(), |claim| claim.history), owner))
    }

    /// As [`Owner::look`]. With `as_owner`, a guest is rejected.
    pub(super) async fn check(&self, take_over: bool, as_owner: bool) -> Result<u64> {
        let Some(Needed { claim, .. }) = self.needed(take_over).await? else {
            return Ok(self.placement.cluster_id());
        };
        if as_owner && claim.guest_of != 0 {
            return Err(BackupError::Failed(self.explain(Denied::Foreign(claim.guest_of))));
        }
        Ok(claim.history)
    }

    /// Why the cluster may not write, if so.
    pub(super) async fn denied(&self) -> Result<Option<Denied>> {
        Ok(self.decide(false).await?.err())
    }

    /// Has every store check the location, and then claims it.
    pub(crate) async fn start(&self, take_over: bool) -> Result<u64> {
        let Some(Needed { claim, claimant, owners }) = self.needed(take_over).await? else {
            return Ok(self.placement.cluster_id());
        };
        let former = owners.current().map(|it| it.cluster_id).filter(|&id| id != claim.cluster_id && take_over);
        let outer = self.enclosing();
        let outer = Vec::from_iter(outer.iter().map(|(location, storage)| Owner { storage, location, ..*self }));
        // A new folder has no identity yet, nor has a location of which only folders were used.
        if claimant.known.is_none() && !take_over {
            for outer in outer.iter().chain([self]) {
                if matches!(outer.mounts().await?, (Some(known), Some(found)) if known != found) {
                    return Err(BackupError::Failed(outer.explain(Denied::Replaced)));
                }
            }
        }
        let started = async {
            self.check_stores().await?;
            let history = self.store(take_over).await?;
            for outer in &outer {
                if take_over || outer.mounts().await?.0.is_none() {
                    outer.note_mount().await?;
                }
            }
            self.note_mount().await.map(|()| history)
        };
        match started.await {
            // The owner of a full location must be able to shorten its retention.
            Err(BackupError::Storage(error)) if error.needs_operator() && !take_over && claimant.known.is_some() => {
                Ok(claim.history)
            }
            started => started.inspect(|_| {
                let text = former.map(|id| format!("backup location {} taken over from cluster {id}", self.location));
                text.into_iter().for_each(|text| self.placement.note_event(EventKind::Backup.warning(text)));
            }),
        }
    }

    /// Returns the history to which all commits before this call may be written.
    pub(crate) async fn claim(&self) -> Result<u64> {
        self.store(false).await
    }

    /// Writes the marker of a new `task` in `history`, and returns the task to store.
    pub(crate) async fn begin_log(&self, history: u64, task: LogBackupTask) -> Result<LogBackupTask> {
        self.storage.begin_log(history, task.id, task.checkpoint).await?;
        let history = if history == self.placement.cluster_id() { 0 } else { history };
        Ok(LogBackupTask { history, target: self.location.to_owned(), ..task })
    }

    async fn store(&self, take_over: bool) -> Result<u64> {
        let Self { placement, storage, location } = self;
        let _only = placement.job_host().lock(&format!("claim of {location}")).lock_owned().await;
        let Some(Needed { mut claim, claimant, owners }) = self.needed(take_over).await? else {
            return Ok(placement.cluster_id());
        };
        // It also shows that no other node leads by now, and that no other history has begun.
        let receipts = placement.with_state(move |state, batch| {
            state.issue_receipt(batch);
            (state.lineage().current() == claimant.lineage.current()).then_some(state.lineage().receipts)
        });
        claim.receipts = receipts.await?.ok_or(BackupError::NotLeader)?;
        storage.write_claim(&owners, &claim).await?;
        if claimant.known != Some(claim.location) {
            let (url, id) = (self.url_hash(), claim.location);
            placement.change_jobs(move |state, _, batch| Ok(state.put_backup_location(url, id, batch)?)).await?;
            // Another cluster may have claimed it at the same time.
            self.look(false).await?;
        }
        Ok(claim.history)
    }

    async fn needed(&self, take_over: bool) -> Result<Option<Needed>> {
        self.decide(take_over).await?.map_err(|denied| BackupError::Failed(self.explain(denied)))
    }

    pub(super) fn explain(&self, denied: Denied) -> String {
        format!("backup location {} {denied}", self.location)
    }

    async fn decide(&self, take_over: bool) -> Result<std::result::Result<Option<Needed>, Denied>> {
        let random = self.placement.draw().max(1);
        let claimant = self.placement.read_state(|state| {
            state.cluster_version().enables(Feature::Histories).then(|| Claimant {
                cluster_id: state.cluster_id(),
                known: state.backup_location(self.url_hash()),
                random,
                take_over,
                ..Claimant::default()
            })
        })?;
        let Some(mut claimant) = claimant else { return Ok(Ok(None)) };
        let owners = self.storage.owners().await?;
        // The identity is recorded after a claim is written, and the lineage before.
        claimant.lineage = self.placement.read_state(|state| state.lineage().clone())?;
        let mut claim = self.storage.claim_for(&owners, &claimant).await?;
        if claim == Err(Denied::Replaced) && self.may_begin_anew().await? {
            claimant.known = None;
            claim = self.storage.claim_for(&owners, &claimant).await?;
        }
        let has_guests = self.placement.read_state(|state| state.cluster_version().enables(Feature::BackupPolicy))?;
        Ok(match claim {
            Ok(claim) if claim.guest_of != 0 && !has_guests => Err(Denied::Foreign(claim.guest_of)),
            claim => claim.map(|claim| Some(Needed { claim, claimant, owners })),
        })
    }

    /// True if no mount was lost, and no schedule or log waits for the former files to return.
    async fn may_begin_anew(&self) -> Result<bool> {
        let schedule = self.placement.read_state(|state| state.backup_schedule().cloned())?;
        if schedule.is_some_and(|it| it.location == self.location)
            || self.placement.running_log_in(self.location)?.is_some()
        {
            return Ok(false);
        }
        let (known, found) = self.mounts().await?;
        Ok(known.is_some() && known == found)
    }

    /// The allowed locations of which this one is a folder.
    fn enclosing(&self) -> Vec<(&str, Storage)> {
        let locations = self.placement.job_host().locations.lock().clone();
        let urls = self.location.rmatch_indices('/').filter_map(|(at, _)| self.location.get(..at));
        let urls = urls.filter(|_| !locations.is_unrestricted());
        urls.map_while(|url| Some((url, locations.open(url).ok()?))).collect()
    }

    async fn note_mount(&self) -> Result<()> {
        let ((known, found), key) = (self.mounts().await?, !self.url_hash());
        if let Some(mount) = found.filter(|_| known != found) {
            self.placement
                .change_jobs(move |state, _, batch| Ok(state.put_backup_location(key, mount, batch)?))
                .await?;
        }
        Ok(())
    }

    /// Hashes of the mount on which the location was last used, and of its present one.
    async fn mounts(&self) -> Result<(Option<u64>, Option<u64>)> {
        let found = self.storage.target.mount("owners").await?.map(|mount| xxh3_64(mount.as_bytes()));
        Ok((self.placement.read_state(|state| state.backup_location(!self.url_hash()))?, found))
    }

    fn url_hash(&self) -> u64 {
        xxh3_64(self.location.as_bytes())
    }

    /// Asks every store for a new file. An old one would also be in a copy of the location.
    pub(super) async fn check_stores(&self) -> Result<()> {
        let probe = format!("probe-{}", self.placement.draw());
        self.storage.write(&probe, &[]).await?;
        let checked = self.ask_stores(&probe).await;
        // One that stays does no harm.
        let _ = self.storage.target.delete(&probe).await;
        checked
    }

    /// Asks every store for the last claim, which it can read only with the location and its key. It writes nothing.
    pub(super) async fn store_problem(&self) -> Option<Problem> {
        let mut cause = String::new();
        // Later claims may replace the file meanwhile.
        for _ in 0..2 {
            let file = self.storage.owners().await.ok()?.last_file()?;
            let Err(BackupError::Failed(why)) = self.ask_stores(&file).await else { return None };
            cause = format!("a store cannot use the backup location: {why}");
        }
        let remedy = "give its node the same mount, credentials and --backup-key-file as the other nodes";
        Some(Problem::failure("backups", cause, remedy))
    }

    async fn ask_stores(&self, file: &str) -> Result<()> {
        let addresses =
            |state: &State| Vec::from_iter(state.stores_up().map(|it| (it.store.id, it.store.address.clone())));
        let stores = self.placement.read_state(addresses)?;
        let asked = Vec::from_iter(stores.into_iter().map(|(id, address)| self.ask(id, address, file.to_owned())));
        try_join_all(asked).await.map(drop)
    }

    async fn ask(&self, store: u64, address: String, probe: String) -> Result<()> {
        let Ok(channel) = self.placement.link().dial_store(store, &address) else { return Ok(()) };
        let (cluster_id, location) = (self.placement.cluster_id(), self.location.to_owned());
        let request = ExportRangeRequest { cluster_id, location, probe, ..ExportRangeRequest::default() };
        match timeout(PROBE_WAIT, BackupClient::new(channel).export_range(request)).await {
            Ok(Err(status)) if is_permanent(&status) && !failpoint::is_on(IGNORE_IDENTITY) => {
                Err(BackupError::Failed(format!("store {store}: {}", status.message())))
            }
            _ => Ok(()),
        }
    }
}

/// A store's part: opens `location`, and checks that it can read a file that the coordinator has written.
pub(super) async fn probe(locations: &Locations, location: &str, file: &str) -> Result<()> {
    locations.resolve(location)?.check_durable()?;
    match locations.open(location)?.read(file).await {
        Err(Error::NotFound { .. }) => Err(BackupError::Failed(format!(
            "backup location {location} is not shared: all nodes must reach the same files at this location"
        ))),
        read => Ok(read.map(drop)?),
    }
}
