//! What every command checks before its first change, and the preview that it shows.
//! A command and its preview call the same `check_` function; only the preview counts keys.

use nokv_client::{ScanRange, Timestamp};
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::standby_step_request::{Step, Subject};
use nokv_proto::nokvpb::{ChangeReplicationRequest, ReplicationRecord, StandbyStepRequest};

use crate::control::Call;
use crate::discarded::Discarded;
use crate::error::{Result, refuse};
use crate::failpoints::{IGNORE_RAW_KEYS, SKIP_RIGHTS_CHECK};
use crate::ranges::Range;
use crate::site::{Side, Site};

/// What a command would do. All its checks have passed, and nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Preview {
    /// Completes the sentence "This will ...".
    pub action: String,
    /// The name of the site that is changed most.
    pub site: String,
    /// The id of its cluster.
    pub cluster_id: u64,
    /// The keys whose changes would be given up. `None` if their cluster is unreachable, or below version 0.4.
    pub keys: Option<u64>,
    /// In a rejoin, the changes of users, roles, tokens and keyspaces that were not replicated.
    pub metadata: Vec<Discarded>,
    /// Transactions up to this timestamp are kept.
    pub kept_up_to: Option<Timestamp>,
    /// True if neither data nor a way to fail over is given up, and commits do not begin to wait for the standby.
    pub is_harmless: bool,
    /// Other consequences.
    pub notes: Vec<String>,
}

impl Preview {
    pub(crate) fn harmless(side: &Side<'_>, action: String) -> Self {
        let (site, cluster_id) = (side.to_string(), side.cluster_id);
        Preview {
            action,
            site,
            cluster_id,
            keys: Some(0),
            metadata: Vec::new(),
            kept_up_to: None,
            is_harmless: true,
            notes: Vec::new(),
        }
    }
}

impl Site {
    /// Whether the cluster has raw keys, which are not replicated. `None` for a standby below cluster version 0.4.
    ///
    /// # Errors
    /// [`crate::Error::Cluster`] if a region does not respond, or the user lacks the right `admin`.
    pub async fn has_raw_keys(&self) -> Result<Option<bool>> {
        self.side().await?.has_raw_keys().await
    }
}

impl Side<'_> {
    /// Checks the right to change the record, with a revision that no record has.
    pub(crate) async fn require_admin(&self) -> Result<()> {
        let record = Some(ReplicationRecord { revision: u64::MAX, ..ReplicationRecord::default() });
        self.site
            .call(Call::Change(ChangeReplicationRequest { cluster_id: self.cluster_id, record, history: 0 }))
            .await
            .map(drop)
    }

    /// Checks that the user may run steps, and that every region responds. `needs_all_keys`: the command or its
    /// replicator also reads keys and resolves locks here.
    pub(crate) async fn require_ready(&self, needs_all_keys: bool) -> Result<()> {
        if failpoint::is_on(SKIP_RIGHTS_CHECK) {
            return Ok(());
        }
        if self.is_recovering {
            return refuse(format!("{self} is being recovered; finish `nokv recover apply` first"));
        }
        let request = |subject| StandbyStepRequest { needs_all_keys, limit: 1, ..self.inspection(subject, 0) };
        if self.has_histories() {
            self.step_in_regions(&request(Subject::RawKeys)).await.map(drop)
        } else {
            self.require_admin().await?;
            self.step_once(&request(Subject::AnyKey)).await.map(drop)
        }
    }

    /// Checks that every region has the disk space to accept writes. Below cluster version 0.4 it checks nothing.
    pub(crate) async fn require_room(&self) -> Result<()> {
        if !self.has_histories() {
            return Ok(());
        }
        let request = StandbyStepRequest { needs_room: true, limit: 1, ..self.inspection(Subject::RawKeys, 0) };
        self.step_in_regions(&request).await.map(drop)
    }

    pub(crate) fn require_no_restore(&self) -> Result<()> {
        if self.is_restoring && self.record.fenced {
            return refuse(format!(
                "{self} has an unfinished restore, which cannot end while it is fenced; keep clients away from it, run \
                 `nokv replication stop` and `nokv restore --abort` there, and then repeat this command"
            ));
        }
        if self.is_restoring {
            return refuse(format!(
                "{self} cannot become a standby during a restore; finish it, or run `nokv restore --abort`"
            ));
        }
        Ok(())
    }

    pub(crate) fn inspection(&self, subject: Subject, since: u64) -> StandbyStepRequest {
        StandbyStepRequest { subject: subject.into(), ..self.request(Step::Inspect, Range::default(), since) }
    }

    pub(crate) async fn has_raw_keys(&self) -> Result<Option<bool>> {
        if failpoint::is_on(IGNORE_RAW_KEYS) {
            Ok(Some(false))
        } else if self.has_histories() {
            Ok(Some(self.step_in_regions(&self.inspection(Subject::RawKeys, 0)).await?.has_raw_keys))
        } else if self.role() == Role::Standby {
            Ok(None)
        } else {
            let pairs = self.site.client().raw_scan(ScanRange::all(), 1).await;
            Ok(Some(!pairs.map_err(|error| self.site.error(error))?.is_empty()))
        }
    }

    /// The number of keys that were changed after `since`; `None` below cluster version 0.4.
    pub(crate) async fn count_changes(&self, since: u64) -> Result<Option<u64>> {
        if !self.has_histories() {
            return Ok(None);
        }
        Ok(Some(self.step_everywhere(self.inspection(Subject::ChangeCount, since)).await?.records))
    }
}
