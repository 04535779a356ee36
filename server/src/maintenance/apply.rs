//! The order of steps: placement records the fence and pauses, every survivor stores the fence, the regions are
//! recovered, and placement resumes. Placement stays paused after a failure, until the command is run again.

use std::time::Duration;

use nokv_client::jobs::{Owner, beside};
use nokv_client::{PlacementOracle, TimestampOracle as _};
use nokv_placement::recovery::{Cluster, Outcome, Recovery, recover};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::{
    ChangeRecoveryResponse, GetNewestCommitRequest, GetReplicationRequest, Job, ListReplicasRequest, RecoveryRange,
    RecoveryStep, ShowRestoreRequest, StoreReport,
};

use super::{Cause, Error, PLAN_AGAIN, Running, Situation};
use crate::fence::placement_regions;

/// The cluster, as the recovery calls it.
pub struct Calls<'a> {
    /// Its stores.
    pub situation: &'a Situation,
    /// Is told of each step that was executed.
    pub on_step: &'a dyn Fn(&RecoveryStep),
}

impl Calls<'_> {
    fn store(&self, id: u64) -> Result<&Running, String> {
        self.situation.survey.running.get(&id).ok_or_else(|| format!("store {id} is not running"))
    }

    /// Checks that the reports so far miss no replica. A run may have been suspended while another one finished, and
    /// would take a range that has moved since for lost.
    async fn check_current(&self) -> Result<(), String> {
        let now = self.situation.change(Step::Read).await.map_err(|failure| failure.to_string())?;
        let running = now.record.filter(|record| record.in_progress).and_then(|record| record.fence);
        if running.is_none_or(|fence| fence.number != self.recovery_number()) {
            return Err("another run has finished it, or has begun the next recovery".to_owned());
        }
        match now.stores.iter().find(|it| self.store(it.store_id).is_err()) {
            Some(new) => Err(format!("store {} has joined since the plan was made", new.store_id)),
            None => Ok(()),
        }
    }
}

impl Cluster for Calls<'_> {
    type Error = String;

    async fn claim(&self, store: u64) -> Result<u64, String> {
        let (store, claim) = (self.store(store)?, self.allocate_id().await?);
        let listed = store.client().list_replicas(ListReplicasRequest { claim }).await;
        let report = listed.map_err(|status| store.failure(&status).to_string())?;
        // The report may show the claim of another run already.
        Ok(if report.get_ref().claim == 0 { 0 } else { claim })
    }

    async fn report(&self, store: u64) -> Result<StoreReport, String> {
        let report = self.store(store)?.replicas().await.map_err(|failure| failure.to_string())?;
        self.check_current().await?;
        Ok(report)
    }

    async fn execute(&self, step: RecoveryStep) -> Result<(), String> {
        let store = self.store(step.store_id)?;
        store.client().execute_step(step).await.map(drop).map_err(|status| store.failure(&status).to_string())
    }

    async fn newest_commit(&self, store: u64, range: RecoveryRange) -> Result<u64, String> {
        let store = self.store(store)?;
        let answer = store.client().get_newest_commit(GetNewestCommitRequest { range: Some(range) }).await;
        answer.map(|it| it.get_ref().commit_ts).map_err(|status| store.failure(&status).to_string())
    }

    async fn allocate_id(&self) -> Result<u64, String> {
        self.situation.change(Step::AllocateIds).await.map(|it| it.first_id).map_err(|failure| failure.to_string())
    }

    async fn timestamp(&self) -> Result<u64, String> {
        // A standby allocates none until it has been copied again.
        let asked = self.situation.coordinator.link.ask(|leader| async move {
            ReplicationClient::new(leader.channel()).get_replication(GetReplicationRequest {}).await
        });
        let record = asked.await.map_err(|status| status.message().to_owned())?.record.unwrap_or_default();
        if record.role() == Role::Standby {
            return Ok(record.highest_ts);
        }
        let oracle = PlacementOracle::new(self.situation.coordinator.link.clone());
        oracle.timestamps(1).await.map(|it| it.0).map_err(|error| error.to_string())
    }

    async fn placement_regions(&self) -> Result<Vec<Region>, String> {
        placement_regions(&self.situation.coordinator.link).await.map_err(|status| status.message().to_owned())
    }

    async fn unfinished_restore(&self) -> Result<Option<u64>, String> {
        let asked = self.situation.coordinator.link.ask(|leader| async move {
            RestoreClient::new(leader.channel()).show(ShowRestoreRequest { cluster_id: leader.cluster_id }).await
        });
        let job = asked.await.map_err(|status| status.message().to_owned())?;
        Ok(Some(if job.is_unfinished() { job.id } else { 0 }))
    }

    fn recovery_number(&self) -> u64 {
        self.situation.fence.number
    }

    async fn pause(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    fn progress(&self, step: &RecoveryStep) {
        (self.on_step)(step);
    }
}

impl Situation {
    /// Runs the recovery as the owner of its job, until it ends or `interruption` gives a reason to stop.
    /// `request_id` is a random number.
    pub async fn apply(
        &self,
        calls: &impl Cluster,
        accept_loss: bool,
        request_id: u64,
        on_fenced: impl FnOnce(),
        interruption: impl Future<Output = String>,
    ) -> Result<Outcome, Error> {
        let job =
            Job { kind: Kind::Recovery.into(), owner: "recover command".to_owned(), request_id, ..Job::default() };
        let owner = Owner::new(Some(self.coordinator.link.clone()), job);
        let steps = async {
            // This step creates the job.
            let lost = self.change(Step::Begin).await?.removed_store_ids;
            let recovery = Recovery { stores: self.plan.surviving_store_ids.clone(), lost, accept_loss };
            beside(std::slice::from_ref(&owner), Box::pin(self.execute(calls, &recovery, on_fenced))).await
        };
        let outcome = tokio::select! {
            biased;
            outcome = steps => outcome,
            why = interruption => Err(Error::failed(why)),
        };
        if let Err(error) = &outcome {
            let without_keys = match &error.cause {
                Cause::RangesLost(_) => "some ranges have no replica left".to_owned(),
                cause => nokv_proto::errors::plain(&cause.to_string()).into_owned(),
            };
            owner.set_error(without_keys, true);
            owner.give_up().await;
        }
        outcome
    }

    async fn execute(
        &self,
        calls: &impl Cluster,
        recovery: &Recovery,
        on_fenced: impl FnOnce(),
    ) -> Result<Outcome, Error> {
        self.survey.install(&self.fence).await?;
        on_fenced();
        let outcome = recover(calls, recovery).await.map_err(|error| Error::failed(error.to_string()))?;
        if !outcome.lost_ranges.is_empty() {
            let ranges: Vec<String> = outcome.lost_ranges.iter().map(self.coordinator.range_text).collect();
            return Err(Error::new(Cause::RangesLost(ranges.join(", "))).with_advice(PLAN_AGAIN));
        }
        self.change(Step::Finish).await?;
        Ok(outcome)
    }

    async fn change(&self, step: Step) -> Result<ChangeRecoveryResponse, Error> {
        self.coordinator.change(step, Some(&self.fence)).await
    }
}
