//! One cluster as a replicator sees it: [`Site`] reaches it, and [`Side`] is its record as last read.
//! Every change of the record goes through [`Side::change`], which holds only within the epoch that was read.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_client::jobs::{Backoff, Owner};
use nokv_client::{Client, Timestamp};
use nokv_proto::errors;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::{
    AdvanceReplicationRequest, ChangeReplicationRequest, Job, Lineage, ReplicationRecord, ReplicationResponse,
};
use tokio::time::{Instant, timeout_at};

use crate::control::{Call, Control, GrpcControl};
use crate::error::{Error, Result};
use crate::options::Options;
use crate::window::Window;

/// How often a record is read while a command waits for it to change.
pub(crate) const POLL: Duration = Duration::from_millis(50);

/// One of the two clusters. Cheap to clone.
#[derive(Clone)]
pub struct Site {
    name: Arc<str>,
    client: Client,
    pub(crate) control: Arc<dyn Control>,
    pub(crate) options: Options,
    pub(crate) window: Arc<Window>,
    /// Set before a change is sent.
    has_changed: Arc<AtomicBool>,
}

impl Site {
    /// The cluster of `client`, which was made by [`Client::connect_to_cluster`]. `name` is shown in errors, and in the
    /// other cluster's status; an address is a good one.
    pub fn connect(name: &str, client: Client) -> Self {
        Site::new(name, client.clone(), Arc::new(GrpcControl(client)))
    }

    /// Like [`Site::connect`], over your own connection to placement.
    pub fn new(name: &str, client: Client, control: Arc<dyn Control>) -> Self {
        let (client, window) = (client.with_reserved_keys(), Arc::new(Window::new()));
        Site { name: name.into(), client, control, options: Options::default(), window, has_changed: Arc::default() }
    }

    /// The same with other settings.
    #[must_use]
    pub fn with_options(self, options: Options) -> Self {
        Site { options: options.within_limits(), ..self }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The cluster's record of replication, and its lag.
    ///
    /// # Errors
    /// [`Error::Cluster`] if placement does not respond by the client's deadline, or refuses.
    pub async fn status(&self) -> Result<ReplicationResponse> {
        self.call(Call::Get).await
    }

    /// False if no operation on this site or its clones can have changed the cluster so far.
    pub fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    pub(crate) fn note_change(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }

    pub(crate) async fn side(&self) -> Result<Side<'_>> {
        let ReplicationResponse { record, cluster_id, safe_point, lineage, is_restoring, is_recovering, .. } =
            self.status().await?;
        let (record, lineage) = (record.unwrap_or_default(), Arc::new(lineage.unwrap_or_default()));
        Ok(Side { site: self, cluster_id, safe_point, record, lineage, is_restoring, is_recovering, is_pinned: false })
    }

    pub(crate) async fn timestamp(&self) -> Result<Timestamp> {
        self.client.timestamp().await.map_err(|error| self.error(error))
    }

    /// The job that placement derives from the record. It only shows who is at work: the record's epoch fences.
    pub(crate) fn job(&self, kind: Kind, owner: &str) -> Owner {
        self.client.job_owner(Job { kind: kind.into(), owner: owner.to_owned(), ..Job::default() })
    }

    pub(crate) async fn call(&self, call: Call) -> Result<ReplicationResponse> {
        let response = self.retried(|| self.control.call(call.clone())).await?;
        self.accepted(&response.code, &response.refused).map(|()| response)
    }

    /// Repeats a call to placement after retryable errors, until the client's deadline.
    pub(crate) async fn retried<T, F: Future<Output = nokv_client::Result<T>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T> {
        let waited = self.client.deadline();
        let deadline = Instant::now() + waited;
        // A control that retries by itself has the same deadline, and knows better what went wrong.
        let (patience, mut backoff) = (deadline + Duration::from_secs(1), Backoff::default());
        loop {
            let pause = Backoff::pause_after(backoff.failures() + 1);
            match timeout_at(patience, call()).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) if error.is_retryable() && Instant::now() + pause < deadline => backoff.wait().await,
                Ok(Err(error)) => return Err(self.error(error)),
                Err(_) => {
                    let (operation, last) = ("request to placement", "no response".to_owned());
                    return Err(self.error(nokv_client::Error::Unavailable { operation, waited, last }));
                }
            }
        }
    }

    /// The refusal in a response, if there is one.
    pub(crate) fn accepted(&self, code: &str, refused: &str) -> Result<()> {
        if refused.is_empty() {
            return Ok(());
        }
        let (address, reason) = (self.name().to_owned(), errors::of_placement(code, refused));
        Err(self.error(nokv_client::Error::Refused { address, reason }))
    }

    pub(crate) fn error(&self, source: nokv_client::Error) -> Error {
        Error::Cluster { site: self.name().to_owned(), source }
    }
}

impl fmt::Debug for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Site").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A cluster, and its record as last read or written.
#[derive(Clone, Debug)]
pub(crate) struct Side<'a> {
    pub(crate) site: &'a Site,
    pub(crate) cluster_id: u64,
    pub(crate) safe_point: u64,
    pub(crate) record: ReplicationRecord,
    pub(crate) lineage: Arc<Lineage>,
    pub(crate) is_restoring: bool,
    pub(crate) is_recovering: bool,
    /// Its record is changed only within the history in which it was read.
    pub(crate) is_pinned: bool,
}

impl Side<'_> {
    pub(crate) fn state(&self) -> (Role, Phase) {
        (self.record.role(), self.record.phase())
    }

    pub(crate) fn role(&self) -> Role {
        self.record.role()
    }

    pub(crate) fn phase(&self) -> Phase {
        self.record.phase()
    }

    /// True if this standby has a consistent state at its resolved timestamp.
    pub(crate) fn is_complete(&self) -> bool {
        self.record.readable_from_ts != 0
    }

    /// This standby has every change up to this timestamp, outside of the ranges that are left to copy.
    pub(crate) fn position(&self) -> u64 {
        self.record.resolved_ts.max(self.record.copy_ts)
    }

    /// True from cluster version 0.4 on.
    pub(crate) fn has_histories(&self) -> bool {
        self.lineage.current() != 0
    }

    /// True if the two records name each other and the same link, which may have been stopped.
    pub(crate) fn is_linked_to(&self, other: &Side<'_>) -> bool {
        (self.record.peer_cluster_id, other.record.peer_cluster_id) == (other.cluster_id, self.cluster_id)
            && self.record.link_id == other.record.link_id
    }

    /// Stores the record as `edit` leaves it. If the record has changed within its epoch, `edit` is applied to the new
    /// one.
    ///
    /// # Errors
    /// [`Error::Superseded`] if the epoch has changed, possibly by this very call, whose response was lost.
    pub(crate) async fn change(&mut self, edit: impl Fn(&mut ReplicationRecord)) -> Result<()> {
        let history = if self.is_pinned { self.lineage.current() } else { 0 };
        loop {
            let mut record = self.record.clone();
            edit(&mut record);
            let request = ChangeReplicationRequest { cluster_id: self.cluster_id, record: Some(record), history };
            self.site.note_change();
            let response = self.site.call(Call::Change(request)).await?;
            let (record, lineage) = (response.record.unwrap_or_default(), response.lineage.unwrap_or_default());
            if response.stale && (record.epoch != self.record.epoch || (history != 0 && history != lineage.current())) {
                return Err(Error::Superseded);
            }
            (self.record, self.safe_point) = (record, response.safe_point);
            self.lineage = Arc::new(lineage);
            if !response.stale {
                return Ok(());
            }
        }
    }

    /// Like [`Side::change`], into a new epoch. From then on, no change that was decided earlier can be made.
    pub(crate) async fn enter(
        &mut self,
        role: Role,
        phase: Phase,
        edit: impl Fn(&mut ReplicationRecord),
    ) -> Result<()> {
        self.change(move |record| {
            edit(record);
            record.set_role(role);
            record.set_phase(phase);
            record.epoch += 1;
        })
        .await
    }

    /// Raises the record's resolved and highest timestamps. A primary may have entered other epochs meanwhile.
    ///
    /// # Errors
    /// [`Error::Superseded`] if the link, the role, a standby's epoch or a primary's history has changed.
    pub(crate) async fn advance(&mut self, resolved_ts: u64, highest_ts: u64) -> Result<()> {
        let history = if self.is_pinned || self.role() == Role::Primary { self.lineage.current() } else { 0 };
        let source_receipt = self.record.source_receipt;
        loop {
            let (cluster_id, ReplicationRecord { link_id, role, epoch, .. }) = (self.cluster_id, &self.record);
            let (link_id, role, epoch) = (*link_id, *role, *epoch);
            let request = AdvanceReplicationRequest {
                cluster_id,
                link_id,
                role,
                epoch,
                resolved_ts,
                highest_ts,
                history,
                source_receipt,
                wants_receipt: false,
            };
            let response = self.site.call(Call::Advance(request)).await?;
            let record = response.record.unwrap_or_default();
            let is_still_primary = record.role() == Role::Primary && (record.link_id, record.role) == (link_id, role);
            if response.stale && (!is_still_primary || record.epoch == epoch) {
                return Err(Error::Superseded);
            }
            self.record = record;
            if !response.stale {
                return Ok(());
            }
        }
    }
}

/// The site's name.
impl fmt::Display for Side<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.site.name())
    }
}

/// The highest timestamp in a record.
pub(crate) fn newest(record: &ReplicationRecord) -> u64 {
    record.highest_ts.max(record.resolved_ts).max(record.allocated_ts).max(record.copy_ts)
}
