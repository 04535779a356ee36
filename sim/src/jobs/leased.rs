//! A job outside placement, for which processes compete. They are killed, or stand still beyond their lease.
//! Its work is to count; the checkpoint has the count and its writer, so that a former owner's report is recognised.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join;
use nokv_client::jobs::Owner;
use nokv_proto::nokvpb::Job;
use nokv_proto::nokvpb::job::Kind;
use tokio::time::{sleep, timeout};

use super::Story;
use crate::random::Random;
use crate::workloads::number_in;

const STEPS: u64 = 8;
const STEP: Duration = Duration::from_millis(500);
/// Longer than a lease and the pause between two claims.
const STILL_FOR: Duration = Duration::from_secs(13);

impl Story {
    /// One process after the other, for ever.
    pub(super) async fn compete(&self, mut random: Random) {
        loop {
            let _ = timeout(random.millis(1, 12_000), self.own(random.number())).await;
            sleep(random.millis(0, 1_000)).await;
        }
    }

    /// An owner stands still, and goes on when another has taken the job over.
    pub(super) async fn outlast_lease(&self, random: &mut Random) {
        let (mut first, second) = (pin!(self.own(random.number())), self.own(random.number()));
        if timeout(STEP * 3, &mut first).await.is_err() {
            let late = async {
                sleep(STILL_FOR - STEP * 3).await;
                first.await;
            };
            join(late, second).await;
        }
    }

    /// Works on the job until it is done, or belongs to another.
    pub(super) async fn own(&self, request_id: u64) {
        let (kind, owner) = (Kind::IndexBuild.into(), "counter".to_owned());
        let job = Job { kind, object_id: 1, owner, request_id, ..Job::default() };
        let owner = Owner::new(Some(self.operator.link.clone()), job);
        let Some(checkpoint) = owner.acquire().await else { return };
        let work = async {
            for count in number_in(&checkpoint).unwrap_or(0)..STEPS {
                owner.set_progress(format!("{count}:{request_id}").into(), String::new());
                sleep(STEP).await;
            }
        };
        let is_done = owner.until_fenced(work).await.is_some() && owner.finish("").await;
        self.world.note(format_args!("owner {request_id} began at {checkpoint:?}; done: {is_done}"));
    }
}

/// Compares two successive records of a leased job.
pub(super) fn check_fence(before: &Job, job: &Job) -> Result<(), String> {
    let is_reported = job.epoch == before.epoch && job.checkpoint != before.checkpoint && !job.checkpoint.is_empty();
    if is_reported && !job.checkpoint.ends_with(format!(":{}", job.request_id).as_bytes()) {
        return Err(format!("job {} of owner {} has the checkpoint {:?}", job.id, job.request_id, job.checkpoint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_of_a_former_owner_is_found() {
        let job = |checkpoint: &'static str| Job { request_id: 7, checkpoint: checkpoint.into(), ..Job::default() };
        assert_eq!(check_fence(&job("1:5"), &job("2:7")), Ok(()));
        assert!(check_fence(&job("1:5"), &job("2:5")).is_err());
    }
}
