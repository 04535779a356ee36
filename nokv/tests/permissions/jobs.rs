//! Only a user who may write a job's keys can own it, and so set its checkpoint.
//! The work of any other user goes on without a job.

use std::future::pending;

use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::jobs_client::JobsClient;
use nokv_proto::nokvpb::{ClaimJobRequest, Job, UpdateJobRequest};
use tonic::Code;

use super::Cluster;
use crate::harness::until;

fn job(kind: Kind, start: &'static str, end: &'static str) -> Job {
    Job { kind: kind.into(), start_key: start.into(), end_key: end.into(), owner: "test".to_owned(), ..Job::default() }
}

#[tokio::test]
async fn a_job_is_owned_by_one_writer_of_its_keys_at_a_time() {
    let (mut cluster, log) = (Cluster::start(), tempfile::tempdir().unwrap());
    let file = log.path().join("audit.log");
    cluster.restart(&["--audit-log", file.to_str().unwrap()]);
    cluster.add_users();
    cluster.enable();
    let [first, second] = ["bob", "ann"].map(|user| cluster.client(user).job_owner(job(Kind::IndexBuild, "a", "b")));
    assert_eq!(first.acquire().await.unwrap(), "");
    first.set_progress("a7".into(), String::new());
    first.give_up().await;
    assert_eq!(second.acquire().await.unwrap(), "a7");
    first.end().await;
    assert_eq!(second.until_fenced(pending::<()>()).await, None);

    let claim = |job| ClaimJobRequest { job: Some(job), lease_ms: 600_000, ..Default::default() };
    let anns = job(Kind::IndexBuild, "b", "c");
    let mut ann = JobsClient::new(cluster.channel("ann").await);
    let Job { id, epoch, .. } = ann.claim_job(claim(anns.clone())).await.unwrap().into_inner().job.unwrap();
    let denied = cluster.client("bob").job_owner(anns.clone());
    assert_eq!(denied.acquire().await.unwrap(), "");
    denied.give_up().await;
    denied.end().await;
    assert!(denied.finish("").await);
    cluster.client("ann").job_owner(anns.clone()).end_if_abandoned().await;
    assert!(!ann.claim_job(claim(Job { request_id: 1, ..anns })).await.unwrap().into_inner().accepted);

    let mut bob = JobsClient::new(cluster.channel("bob").await);
    let update = UpdateJobRequest { id, epoch, ..Default::default() };
    assert_eq!(bob.update_job(update).await.unwrap_err().code(), Code::PermissionDenied);
    let lines = |call| std::fs::read_to_string(&file).unwrap().matches(call).count();
    until("the denial is audited", || lines("UpdateJob") == 1);
    assert_eq!(lines("ClaimJob"), 1, "a denied owner stops asking");
    for job in [job(Kind::Expiry, "a", ""), job(Kind::Expiry, "a", "a"), job(Kind::Replication, "a", "b")] {
        assert_eq!(bob.claim_job(claim(job)).await.unwrap_err().code(), Code::PermissionDenied);
    }
    assert!(cluster.refuses("bob", "job list").contains("lacks the monitor right"));
    assert!(cluster.refuses("bob", &format!("job cancel {id}")).contains("lacks the admin right"));
}

#[tokio::test]
async fn waiting_for_a_job_that_its_owner_finishes_creates_no_second_job() {
    let cluster = Cluster::start();
    // Work goes on without a job until placement has a leader.
    cluster.add_users();
    let [first, second] = ["bob", "ann"].map(|user| cluster.client(user).job_owner(job(Kind::IndexBuild, "a", "b")));
    first.acquire().await.unwrap();
    assert_eq!(second.acquire_while(|| async { !first.finish("").await }).await, None);
}
