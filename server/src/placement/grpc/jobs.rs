//! `nokvpb.Jobs`. The router has checked the rights for listing and controlling.
//! Whoever owns a job can set its checkpoint, and so must be allowed to write its keys.

use std::sync::Arc;

use nokv_access::{Action, KeySpace, Right};
use nokv_engine::Engine;
use nokv_placement::state::{JobRefusal, Ownership};
use nokv_proto::nokvpb::jobs_server::Jobs;
use nokv_proto::nokvpb::{
    ClaimJobRequest, ControlJobRequest, Job, ListJobsRequest, ListJobsResponse, OwnJobResponse, UpdateJobRequest,
};
use tonic::{Request, Response, Status};

use super::view::header;
use crate::jobs::JobError;
use crate::placement::Placement;
use crate::response_memory::Connection;
use crate::service::RequestScope;

/// The jobs of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct JobsService<E: Engine>(pub(crate) Placement<E>);

fn check_owner(scope: &RequestScope, call: &str, job: &Job) -> Result<(), Status> {
    if job.is_leased() && job.start_key < job.end_key {
        return scope.check_range(call, Action::Write, KeySpace::Txn, &job.start_key[..]..&job.end_key[..]);
    }
    scope.check_right(call, Right::Admin)
}

#[tonic::async_trait]
impl<E: Engine> Jobs for JobsService<E> {
    async fn list_jobs(&self, request: Request<ListJobsRequest>) -> Result<Response<ListJobsResponse>, Status> {
        self.0.check_cluster(Some(&header(request.get_ref().cluster_id)))?;
        Ok(Response::new(self.0.list_jobs().await?))
    }

    async fn control_job(&self, request: Request<ControlJobRequest>) -> Result<Response<Job>, Status> {
        let request = request.into_inner();
        self.0.check_cluster(Some(&header(request.cluster_id)))?;
        self.0.control_job(request.id, request.action()).await.map(Response::new)
    }

    async fn claim_job(&self, request: Request<ClaimJobRequest>) -> Result<Response<OwnJobResponse>, Status> {
        let scope = RequestScope::of(&request)?;
        let address = request.extensions().get::<Arc<Connection>>().and_then(|connection| connection.address());
        let ClaimJobRequest { cluster_id, job, lease_ms } = request.into_inner();
        let mut claim = job.unwrap_or_default();
        claim.owner.extend(address.map(|address| format!(" at {}", address.ip())));
        check_owner(&scope, "nokvpb.Jobs/ClaimJob", &claim)?;
        self.0.check_cluster(Some(&header(cluster_id)))?;
        let claimed = self.0.change_jobs(move |state, now_ms, batch| state.claim_job(claim, lease_ms, now_ms, batch));
        let (job, accepted) = claimed.await?;
        Ok(Response::new(OwnJobResponse { job, accepted }))
    }

    async fn update_job(&self, request: Request<UpdateJobRequest>) -> Result<Response<OwnJobResponse>, Status> {
        let scope = RequestScope::of(&request)?;
        let UpdateJobRequest { cluster_id, id, epoch, report, lease_ms } = request.into_inner();
        self.0.check_cluster(Some(&header(cluster_id)))?;
        let Ok(job) = self.0.with_state(move |state, _| state.job(id).cloned()).await? else {
            return Ok(Response::new(OwnJobResponse::default()));
        };
        check_owner(&scope, "nokvpb.Jobs/UpdateJob", &job)?;
        let reported = self.0.change_jobs(move |state, now_ms, batch| {
            state.report_job(Ownership { id, epoch }, report.unwrap_or_default(), Some(lease_ms), now_ms, batch)
        });
        Ok(Response::new(match reported.await {
            Err(JobError::Refused(JobRefusal::NotOwner)) => OwnJobResponse { job: Some(job), accepted: false },
            reported => OwnJobResponse { job: Some(reported?), accepted: true },
        }))
    }
}
