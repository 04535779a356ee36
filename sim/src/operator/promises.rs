//! What a location has listed as restorable, with the data that the model had at that moment. A promise holds until
//! its backup or its log is deleted, expires, or has a lost or damaged file; `restores.rs` redeems them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nokv_backup::{MemoryTarget, State, Storage, Summary, Window, manifest_name};
use nokv_client::Timestamp;
use tokio::time::sleep;

use super::model::{Pairs, Tenant, merges};
use super::tally::Ending;
use super::{Fallible, Story, histories};
use crate::coverage::{BACKUP_EXPIRES_WHILE_IDLE, hit, is_arranged};

/// `--keep` of every schedule, in seconds.
pub(super) const KEEP_S: u64 = 5;
/// How long a backup may take, in milliseconds.
const BACKUP_MS_MAX: u64 = 3_000;
const RULE: &str = "what was restorable stays so";

/// What each tenant may have in a copy.
pub(super) type States = BTreeMap<Tenant, Vec<Pairs>>;

pub(super) struct Location {
    pub(super) url: &'static str,
    pub(super) files: MemoryTarget,
    pub(super) backups: BTreeMap<u64, Promise>,
    /// The clusters of which one owns it; empty until a backup has succeeded.
    pub(super) owners: BTreeSet<u64>,
    /// The files that were lost, and the backups that had begun by then.
    lost: BTreeSet<String>,
    excused: BTreeSet<u64>,
    /// The files with a wrong bit, and the backups that were built on one. An increment does not read its parents.
    damaged: BTreeSet<String>,
    pub(super) spoiled: BTreeSet<u64>,
}

pub(super) struct Promise {
    summary: Summary,
    /// The cluster that has made it; the summary names one history of that.
    pub(super) cluster: u64,
    /// Those of its parents too.
    files: Vec<String>,
    /// Its own timestamp, and some that the log has reached from it.
    pub(super) moments: BTreeMap<u64, States>,
}

impl Location {
    pub(super) fn new(url: &'static str) -> Self {
        Self {
            url,
            files: MemoryTarget::default(),
            backups: BTreeMap::new(),
            owners: BTreeSet::new(),
            lost: BTreeSet::new(),
            excused: BTreeSet::new(),
            damaged: BTreeSet::new(),
            spoiled: BTreeSet::new(),
        }
    }

    pub(super) fn storage(&self) -> Storage {
        Storage::new(Arc::new(self.files.clone()), None)
    }

    /// Gives up a backup, and with `cascade` those that depend on it.
    pub(super) fn release(&mut self, id: u64, cascade: bool) {
        self.backups.retain(|other, it| *other != id && !(cascade && it.files.contains(&manifest_name(id))));
    }

    /// Retention needs a later backup that is intact, and old enough to restore the whole period from.
    fn may_expire(&self, id: u64, promise: &Promise, now: Timestamp) -> bool {
        let mut later =
            self.backups.range(id + 1..).filter(|(_, it)| it.summary.cluster_id == promise.summary.cluster_id);
        (promise.summary.scheduled || promise.summary.automatic)
            && later.any(|(later, _)| Timestamp(*later).later(KEEP_S * 1_000).physical_ms() <= now.physical_ms())
    }
}

impl Story {
    /// What a copy of a cluster has `at` a timestamp. Raw keys have none: they are as the `backup` has read them.
    pub(super) fn copy_of(&self, cluster_id: u64, backup: u64, at: u64) -> States {
        let states = |tenant| {
            let between =
                if tenant == Tenant::Raw { backup..=Timestamp(backup).later(BACKUP_MS_MAX).0 } else { at..=at };
            let own = self.states(&[cluster_id], tenant, between.clone());
            if !own.is_empty() {
                return own;
            }
            // It was a standby, which keeps tokens and keyspaces of its own.
            let others = Vec::from_iter(self.timelines.keys().copied().filter(|id| *id != cluster_id));
            let copied = self.states(&others, tenant, between);
            match self.states(&[cluster_id], tenant, 0..=at).pop() {
                Some(kept) if !tenant.is_transactional() => {
                    let earlier =
                        if tenant == Tenant::Tokens { self.states(&others, tenant, 0..=at) } else { Vec::new() };
                    copied.iter().flat_map(|it| merges(it, &kept, &earlier)).collect()
                }
                _ => copied,
            }
        };
        self.tenants.iter().map(|it| (*it, states(*it))).collect()
    }

    pub(super) async fn audit_locations(&mut self) -> Fallible {
        let mut locations = std::mem::take(&mut self.locations);
        for location in &mut locations {
            self.audit_location(location).await?;
        }
        self.locations = locations;
        Ok(())
    }

    async fn audit_location(&self, location: &mut Location) -> Fallible {
        let (storage, url) = (location.storage(), location.url);
        let entries = storage.backups().await?;
        let mut listed = BTreeSet::new();
        for entry in &entries {
            let (id, State::Complete(summary)) = (entry.id, entry.state.clone()) else { continue };
            listed.insert(id);
            if location.backups.contains_key(&id) {
                continue;
            }
            let chain =
                storage.chain(id).await.map_err(|error| format!("a complete backup has its parents: {error}"))?;
            let mut files = Vec::from_iter(chain.manifests.iter().map(|it| manifest_name(it.timestamp)));
            files.extend(chain.pieces().into_iter().map(|piece| piece.file.name));
            if files.iter().any(|file| location.lost.contains(file)) {
                if !location.excused.contains(&id) {
                    return Err(format!("no backup builds on a lost file: {id} in {url}").into());
                }
            } else if files.iter().any(|file| location.damaged.contains(file)) {
                location.spoiled.insert(id);
            } else {
                let cluster = histories::cluster_of(&storage, summary.cluster_id).await?;
                let moments = (!summary.overlapped).then(|| (id, self.copy_of(cluster, id, id)));
                self.note(format_args!("{url} has {id}: {summary:?}"));
                location
                    .backups
                    .insert(id, Promise { summary, cluster, files, moments: moments.into_iter().collect() });
            }
        }
        let is_whole = |it: &Promise| it.files.iter().all(|file| location.files.file(file).is_some());
        let gone = Vec::from_iter(location.backups.iter().filter(|(id, it)| !listed.contains(id) || !is_whole(it)));
        if is_arranged(BACKUP_EXPIRES_WHILE_IDLE) && !gone.is_empty() {
            self.worlds.iter().for_each(|world| world.invariants.timestamps.forget());
        }
        let too_early = || gone.iter().find(|(id, it)| !location.may_expire(**id, it, self.clock()));
        if too_early().is_some() {
            hit(BACKUP_EXPIRES_WHILE_IDLE);
            self.read_clocks().await;
        }
        if let Some((id, _)) = too_early() {
            return Err(format!("{RULE}: backup {id} in {url} is gone").into());
        }
        Vec::from_iter(gone.into_iter().map(|(id, _)| *id)).into_iter().for_each(|id| location.release(id, false));
        let windows = storage.windows(&entries).await?;
        self.audit_moments(location, &windows).await?;
        for window in windows {
            let is_own = |state: &State| matches!(state, State::Complete(it) if it.cluster_id == window.cluster_id);
            let base = entries.iter().rfind(|it| it.id <= window.to && is_own(&it.state)).map_or(0, |it| it.id);
            if let Some(promise) = location.backups.get_mut(&base).filter(|it| !it.summary.overlapped) {
                promise.moments.entry(window.to).or_insert_with(|| self.copy_of(promise.cluster, base, window.to));
            }
        }
        Ok(())
    }

    /// The log of a backup that is kept may expire too, once a later backup restores the whole retention period.
    async fn audit_moments(&self, location: &mut Location, windows: &[Window]) -> Fallible {
        let mut lost = Vec::new();
        for (&id, promise) in &location.backups {
            let history = promise.summary.cluster_id;
            let is_listed =
                |at: &u64| windows.iter().any(|it| it.cluster_id == history && (it.from..=it.to).contains(at));
            lost.extend(promise.moments.keys().filter(|at| **at != id && !is_listed(at)).map(|&at| (id, history, at)));
        }
        if !lost.is_empty() {
            self.read_clocks().await;
        }
        for (id, history, at) in lost {
            let is_old = |base: u64| Timestamp(base).later(KEEP_S * 1_000).physical_ms() <= self.clock().physical_ms();
            let is_later = |base: u64, of: u64| at < base && of == history;
            if !location.backups.iter().any(|(&base, it)| is_later(base, it.summary.cluster_id) && is_old(base)) {
                return Err(
                    format!("{RULE}: {at}, after backup {id} in {}, is not in {windows:?}", location.url).into()
                );
            }
            if let Some(promise) = location.backups.get_mut(&id) {
                promise.moments.remove(&at);
            }
        }
        Ok(())
    }

    /// Retention reads its clock without a client, so the last known timestamp may be seconds old.
    async fn read_clocks(&self) {
        for cluster in &self.clusters {
            let _ = cluster.client.timestamp().await;
        }
    }

    /// A second after the newest timestamp that a client has drawn from any cluster.
    fn clock(&self) -> Timestamp {
        let newest = self.worlds.iter().map(|world| world.invariants.timestamps.newest()).max();
        newest.unwrap_or_default().later(1_000)
    }

    /// A data file of the newest backup disappears, or one of its bits changes.
    pub(super) async fn harm_a_file(&mut self, is_lost: bool) -> Fallible {
        let mut random = self.choice.fork();
        let location = self.location_mut();
        let files = location.backups.values().next_back().into_iter().flat_map(|it| &it.files);
        let files = Vec::from_iter(files.filter(|file| file.contains("/data/")).cloned());
        let Some(file) = random.pick(&files) else { return Ok(()) };
        let Some(mut content) = location.files.file(file).map(|it| it.to_vec()) else { return Ok(()) };
        if is_lost {
            location.excused.extend(location.storage().backups().await?.iter().map(|entry| entry.id));
            location.lost.insert(file.clone());
        } else {
            let at = random.index(content.len());
            *content.get_mut(at).ok_or("no data file is empty")? ^= 1;
            location.damaged.insert(file.clone());
        }
        location.files.set_file(file, (!is_lost).then(|| content.into()));
        location.backups.retain(|_, it| !it.files.contains(file));
        let may_expire = location.backups.values().any(|it| it.summary.scheduled);
        self.note(format_args!("{file}"));
        // Until retention would give up the older backups for this one.
        for _ in (0..KEEP_S * 2).filter(|_| may_expire) {
            sleep(Duration::from_secs(1)).await;
            self.audit_locations().await?;
        }
        self.count(Ending::Done);
        Ok(())
    }
}
