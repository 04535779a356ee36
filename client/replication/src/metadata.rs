//! Copies users, roles, tokens and keyspaces. They are applied before the standby's resolved timestamp passes their
//! changes, and the standby's placement merges them with its own. See `docs/design/copies.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{ErrorCode, Timestamp};
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::{ApplyMetadataRequest, ApplyMetadataResponse, Metadata, ReadMetadataRequest};
use tokio::time::{Instant, sleep};

use crate::discarded::{Discarded, Origin};
use crate::error::{Error, Result, refuse};
use crate::failpoints::SKIP_METADATA;
use crate::run::Session;
use crate::site::Side;

/// How often a standby is asked whether its stores enforce the permissions.
const LOOK: Duration = Duration::from_millis(250);
/// How often clusters below version 0.4 are asked again.
const UPGRADE_LOOK: Duration = Duration::from_secs(5);

/// The result of [`compare`], for people.
pub(crate) struct Compared {
    /// The entries that differed.
    pub(crate) differences: Vec<String>,
    /// The standby's own entries.
    pub(crate) own: Vec<String>,
}

/// Keeps the metadata of a standby ahead of its resolved timestamp, during one session.
#[derive(Default)]
pub(crate) struct Follower {
    /// The standby has all changes up to it; 0 until that is known.
    reached: u64,
    looked_at: Option<Instant>,
}

impl Follower {
    /// Returns when the standby has the metadata of `timestamp`, and no store serves without access control if the
    /// primary has it. Up to `timestamp`, the primary has made no change after `changed_ts`.
    pub(crate) async fn reach(&mut self, session: &Session<'_>, timestamp: u64, changed_ts: u64) -> Result<()> {
        let Session { primary, standby, .. } = session;
        if !primary.has_histories() || !standby.has_histories() {
            return self.notice_upgrade(session).await;
        }
        if self.reached < timestamp.min(changed_ts.max(1)) {
            copy(primary, standby, (self.reached.max(position(standby)), timestamp), |it| it.open_store).await?;
            self.reached = timestamp;
        }
        Ok(())
    }

    /// Ends the session once both clusters have cluster version 0.4.
    async fn notice_upgrade(&mut self, session: &Session<'_>) -> Result<()> {
        if self.looked_at.get_or_insert_with(Instant::now).elapsed() >= UPGRADE_LOOK {
            self.looked_at = None;
            if session.primary.site.side().await?.has_histories() && session.standby.site.side().await?.has_histories()
            {
                return Err(Error::Superseded);
            }
        }
        Ok(())
    }
}

impl Session<'_> {
    /// Gives the standby the present metadata, before keys are copied to it.
    pub(crate) async fn copy_metadata(&self) -> Result<()> {
        let now = self.primary.site.timestamp().await?.0;
        copy(&self.primary, &self.standby, (position(&self.standby), now), |it| it.open_store).await
    }
}

/// Checks that `to` can take the metadata of `from`.
pub(crate) async fn check(from: &Side<'_>, to: &Side<'_>) -> Result<()> {
    preview(from, to).await.map(drop)
}

/// What `to` would make of the present metadata of `from`.
pub(crate) async fn preview(from: &Side<'_>, to: &Side<'_>) -> Result<ApplyMetadataResponse> {
    let Some(metadata) = read(from, to, (u64::MAX, u64::MAX)).await? else {
        return Ok(ApplyMetadataResponse::default());
    };
    apply(to, &metadata, true).await
}

/// Names the entries that the present metadata of `from` would add to `to`, or change there.
pub(crate) async fn additions(from: &Side<'_>, to: &Side<'_>) -> Result<Vec<String>> {
    let ApplyMetadataResponse { mut differences, removed, .. } = preview(from, to).await?;
    // A removed token and an added token can have the same name.
    for name in &removed {
        if let Some(index) = differences.iter().position(|difference| difference == name) {
            differences.remove(index);
        }
    }
    Ok(differences)
}

/// The entries that `old` has changed after `since`, and in which `new` differs. If the journal does not reach back
/// that far, any entry of `old` may have changed.
pub(crate) async fn unreplicated(old: &Side<'_>, new: &Side<'_>, since: u64) -> Result<Vec<Discarded>> {
    let Some(here) = read(old, new, (since, u64::MAX)).await? else { return Ok(Vec::new()) };
    let there = read(new, old, (u64::MAX, u64::MAX)).await?.unwrap_or_default();
    let is_journaled = match read(old, new, (since, since)).await {
        Err(error) if error.code() == ErrorCode::SnapshotTooOld => false,
        outcome => outcome.map(|_| old.lineage.histories.first().is_some_and(|first| first.begin_ts <= since))?,
    };
    let changed = BTreeMap::from_iter(here.changes.into_iter().map(|it| (it.key, Timestamp(it.timestamp))));
    let [here, there] = [here.snapshot, there.snapshot].map(|snapshot| {
        BTreeMap::from_iter(snapshot.unwrap_or_default().entries.into_iter().filter_map(|it| Some((it.key, it.value?))))
    });
    let keys = here.keys().filter(|_| !is_journaled).chain(changed.keys());
    let change = |key: &Bytes| Discarded {
        key: key.clone(),
        value: here.get(key).cloned(),
        before: there.get(key).cloned(),
        origin: Origin::default(),
        is_before_unknown: false,
        is_assumed_new: false,
        timestamp: changed.get(key).copied().unwrap_or_default(),
        is_metadata: true,
        names: Vec::new(),
    };
    Ok(BTreeSet::from_iter(keys).into_iter().map(change).filter(|it| it.value != it.before).collect())
}

/// Raw keys stay when `to` is overwritten, and must not turn up in a keyspace that `from` has, or creates later.
pub(crate) async fn check_raw_keyspaces(from: &Side<'_>, to: &Side<'_>) -> Result<()> {
    let name = preview(from, to).await?.other_keyspace;
    if name.is_empty() || to.has_raw_keys().await? == Some(false) {
        return Ok(());
    }
    refuse(format!(
        "{to} has raw keys, and its keyspace {name:?} has an id that {from} may use for another one; delete the raw \
         keys, or specify an empty cluster"
    ))
}

/// Returns when all running stores of `standby` enforce the present metadata of `primary`.
pub(crate) async fn hand_over(primary: &Side<'_>, standby: &Side<'_>) -> Result<()> {
    let now = primary.site.timestamp().await?.0;
    copy(primary, standby, (position(standby), now), |it| it.outdated_store).await
}

/// Compares the metadata as of the timestamp that the standby has reached. `None` below cluster version 0.4.
pub(crate) async fn compare(primary: &Side<'_>, standby: &Side<'_>, repair: bool) -> Result<Option<Compared>> {
    let standby = standby.site.side().await?;
    let mut timestamp = position(&standby).max(1);
    loop {
        let Some(metadata) = read(primary, &standby, (timestamp, timestamp)).await? else { return Ok(None) };
        let ApplyMetadataResponse { later_ts, differences, own, .. } = apply(&standby, &metadata, !repair).await?;
        if later_ts == 0 {
            return Ok(Some(Compared { differences, own }));
        }
        timestamp = later_ts;
    }
}

fn position(standby: &Side<'_>) -> u64 {
    if standby.record.resolved_ts == 0 { standby.record.copy_ts } else { standby.record.resolved_ts }
}

/// `None` below cluster version 0.4.
async fn read(from: &Side<'_>, to: &Side<'_>, (after_ts, timestamp): (u64, u64)) -> Result<Option<Metadata>> {
    if !from.has_histories() || !to.has_histories() || failpoint::is_on(SKIP_METADATA) {
        return Ok(None);
    }
    let request = ReadMetadataRequest { cluster_id: from.cluster_id, after_ts, timestamp };
    let response = from.site.retried(|| from.site.control.read_metadata(from.site.client(), request)).await?;
    from.site.accepted(&response.code, &response.refused)?;
    Ok(Some(response.metadata.unwrap_or_default()))
}

async fn apply(side: &Side<'_>, metadata: &Metadata, dry_run: bool) -> Result<ApplyMetadataResponse> {
    let (cluster_id, epoch) = (side.cluster_id, side.record.epoch);
    let request = || ApplyMetadataRequest { cluster_id, epoch, metadata: Some(metadata.clone()), dry_run };
    let response = side.site.retried(|| side.site.control.apply_metadata(side.site.client(), request())).await?;
    side.site.accepted(&response.code, &response.refused)?;
    if response.stale { Err(Error::Superseded) } else { Ok(response) }
}

/// Copies the metadata as of the end of `interval`, and waits while a store `is_late`.
async fn copy(
    primary: &Side<'_>,
    standby: &Side<'_>,
    interval: (u64, u64),
    is_late: fn(&ApplyMetadataResponse) -> bool,
) -> Result<()> {
    let Some(metadata) = read(primary, standby, interval).await? else { return Ok(()) };
    // It fails if the primary has gone back in time since it was checked.
    primary.receipt().await?;
    let (began, waited) = (Instant::now(), standby.site.options.catch_up_max);
    while is_late(&apply(standby, &metadata, false).await?) {
        if began.elapsed() >= waited {
            return Err(Error::Lagging { site: standby.to_string(), waited });
        }
        sleep(LOOK).await;
    }
    Ok(())
}
