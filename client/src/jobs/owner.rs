//! The owner of a job that runs outside placement: it claims the job, and sends its report with each renewal of the
//! lease. If placement is absent, unreachable or of release 0.3, or denies the calls, the work goes on unrecorded. So
//! the work must be safe in two processes at once; only the checkpoint is strictly fenced.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::job::{Kind, State};
use nokv_proto::nokvpb::jobs_client::JobsClient;
use nokv_proto::nokvpb::{ClaimJobRequest, Job, JobReport, OwnJobResponse, UpdateJobRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Response, Status};

use super::Backoff;
use crate::{Client, Error, PlacementLeader, PlacementLink};

const LEASE_MS: u64 = 10_000;
const RENEWAL: Duration = Duration::from_secs(3);
/// The pause after a call was denied: each is a line in the cluster's audit log.
const REFUSED_PAUSE: Duration = Duration::from_secs(600);
/// The same after a leader of release 0.3 did not know the call.
const UNKNOWN_PAUSE: Duration = Duration::from_secs(30);
/// The longest wait for a last report to be stored.
const GIVE_UP_MAX: Duration = Duration::from_millis(500);
/// Retries of the call that ends a job.
const END_RETRIES: usize = 8;

/// One process's part in a job. It makes calls only while one of its futures is awaited.
#[derive(Debug)]
pub struct Owner {
    link: Option<PlacementLink>,
    job: Job,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The id and the epoch of the last accepted claim.
    claimed: Option<(u64, u64)>,
    report: JobReport,
    renew_at: Option<Instant>,
    silent_until: Option<Instant>,
    /// The end of the lease of the owner that has taken the job over, as last seen.
    rival_until_ms: u64,
}

impl Client {
    /// An [`Owner`] with this client's permissions. It fills in `request_id`.
    #[doc(hidden)]
    pub fn job_owner(&self, job: Job) -> Owner {
        let number = self.inner.feeds.fetch_add(1, Ordering::Relaxed) + 1;
        Owner::new(self.inner.router.placement(), Job { request_id: self.options().seed ^ (number << 32), ..job })
    }

    /// The owner of the job that replicates a two-way space.
    #[doc(hidden)]
    pub fn two_way_job(&self, name: &str, space: nokv_spaces::Space) -> Owner {
        let ((start_key, end_key), object_id) = (space.prefix_range(&[]), space.id.0.into());
        let (kind, subject, owner) = (Kind::TwoWay.into(), format!("space {name:.100}"), "replicator".to_owned());
        self.job_owner(Job { kind, object_id, start_key, end_key, subject, owner, ..Job::default() })
    }
}

/// Runs `work`, and meanwhile owns the jobs whenever no other process does. It never delays or stops the work.
pub async fn beside<T>(owners: &[Owner], work: impl Future<Output = T>) -> T {
    let keepers: Vec<_> = owners.iter().map(Owner::keep).collect();
    tokio::select! {
        biased;
        done = work => done,
        _ = join_all(keepers), if !owners.is_empty() => std::future::pending().await,
    }
}

/// An error for a job's record, which users can see who may not read the keys in the error's message.
pub fn without_keys(error: &Error) -> String {
    match (error, error.code()) {
        (Error::Unavailable { operation, .. }, _) => format!("{operation} timed out"),
        (_, ErrorCode::DiskFull | ErrorCode::ReadOnly | ErrorCode::CertificateRejected) => error.to_string(),
        (_, code) => format!("{} ({code}); see the log of the job's owner", code.meaning().to_lowercase()),
    }
}

impl Owner {
    /// `job` is as in `ClaimJobRequest`.
    pub fn new(link: Option<PlacementLink>, job: Job) -> Self {
        Self { link, job, known: Mutex::default() }
    }

    /// Claims the job, and returns its checkpoint. It waits out the lease of a dead owner; `None` if a live one has it.
    pub async fn acquire(&self) -> Option<Bytes> {
        self.acquire_while(|| std::future::ready(true)).await
    }

    /// As [`Owner::acquire`], but stops waiting once `is_needed` returns false. A claim after the other owner has
    /// finished would create a second job.
    pub async fn acquire_while<F: Future<Output = bool>>(&self, is_needed: impl Fn() -> F) -> Option<Bytes> {
        let (until, mut backoff) = (Instant::now() + Duration::from_millis(LEASE_MS) + RENEWAL, Backoff::default());
        loop {
            let OwnJobResponse { job, accepted } = self.claim(State::Running).await.unwrap_or_default();
            if accepted || job.is_none() {
                let (Job { checkpoint, progress, .. }, mut known) = (job.unwrap_or_default(), self.known.lock());
                known.report = JobReport { checkpoint: checkpoint.clone(), progress, ..JobReport::default() };
                known.renew_at = Some(Instant::now() + RENEWAL);
                return Some(checkpoint);
            }
            if Instant::now() >= until {
                return None;
            }
            backoff.wait().await;
            if !is_needed().await {
                return None;
            }
        }
    }

    /// Runs `work` after [`Owner::acquire`]. If the job is lost, it drops the work and returns `None`.
    pub async fn until_fenced<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = self.renew_until_fenced() => None,
        }
    }

    /// Sets where the next owner resumes, and the same for people. It clears the error.
    pub fn set_progress(&self, checkpoint: Bytes, progress: String) {
        self.known.lock().report = JobReport { checkpoint, progress, ..JobReport::default() };
    }

    /// Sets only the progress for people. The checkpoint and the error stay as they are.
    pub fn note_progress(&self, progress: String) {
        self.known.lock().report.progress = progress;
    }

    /// Sets the error, which must not contain a key.
    pub fn set_error(&self, error: String, is_permanent: bool) {
        let report = &mut self.known.lock().report;
        (report.error, report.is_permanent) = (error, is_permanent);
    }

    /// Clears the error.
    pub fn clear_error(&self) {
        self.set_error(String::new(), false);
    }

    /// Stores the report if placement responds at once, and leaves the job to the next owner.
    pub async fn give_up(&self) {
        let report = async {
            if !self.has_claimed() {
                self.claim(State::Running).await;
            }
            self.update(State::Running, 0).await
        };
        let _ = timeout(GIVE_UP_MAX, report).await;
        self.known.lock().claimed = None;
    }

    /// Ends the job as its owner, with `outcome` as its progress. False if it was fenced: its work may have been lost.
    pub async fn finish(&self, outcome: &str) -> bool {
        self.set_progress(Bytes::new(), outcome.to_owned());
        let response = if self.has_claimed() { self.insist(|| self.update(State::Done, 0)).await } else { None };
        self.known.lock().claimed = None;
        response.and_then(|response| response.job).is_none_or(|job| job.state() == State::Done)
    }

    /// Ends the job whoever owns it, because its object is gone.
    pub async fn end(&self) {
        self.insist(|| self.claim(State::Done)).await;
    }

    /// Ends the job unless it has a live owner.
    pub async fn end_if_abandoned(&self) {
        self.claim(State::Cancelled).await;
    }

    async fn keep(&self) {
        loop {
            let (job, mut known) = (self.renew_until_fenced().await, self.known.lock());
            // For some kinds every claim succeeds, so the next one waits until the rival has stopped renewing.
            let is_renewed = std::mem::replace(&mut known.rival_until_ms, job.lease_until_ms) != job.lease_until_ms;
            if is_renewed && !job.owner.is_empty() {
                known.renew_at = Some(Instant::now() + RENEWAL * 2);
            } else {
                known.claimed = None;
            }
        }
    }

    /// Returns the job as it is then.
    async fn renew_until_fenced(&self) -> Job {
        loop {
            let renew_at = self.known.lock().renew_at;
            sleep_until(renew_at.unwrap_or_else(Instant::now)).await;
            let mut response = self.update(State::Running, LEASE_MS).await;
            if !self.has_claimed() {
                response = self.claim(State::Running).await;
            }
            self.known.lock().renew_at = Some(Instant::now() + RENEWAL);
            if let Some(OwnJobResponse { job: Some(job), accepted: false }) = response {
                return job;
            }
        }
    }

    fn has_claimed(&self) -> bool {
        self.known.lock().claimed.is_some()
    }

    async fn claim(&self, state: State) -> Option<OwnJobResponse> {
        let asked = self.ask(|leader| {
            let job = Some(Job { state: state.into(), ..self.job.clone() });
            let request = ClaimJobRequest { cluster_id: leader.cluster_id, job, lease_ms: LEASE_MS };
            async move { JobsClient::new(leader.channel()).claim_job(request).await }
        });
        let response = asked.await?;
        let owned = response.job.as_ref().filter(|job| response.accepted && !job.has_ended());
        self.known.lock().claimed = owned.map(|job| (job.id, job.epoch));
        Some(response)
    }

    async fn update(&self, state: State, lease_ms: u64) -> Option<OwnJobResponse> {
        let (id, epoch) = self.known.lock().claimed?;
        let asked = self.ask(|leader| {
            let report = Some(JobReport { state: state.into(), ..self.known.lock().report.clone() });
            let request = UpdateJobRequest { cluster_id: leader.cluster_id, id, epoch, report, lease_ms };
            async move { JobsClient::new(leader.channel()).update_job(request).await }
        });
        let response = asked.await?;
        // Below cluster version 0.4 a new leader has forgotten the job.
        if response.job.is_none() {
            self.known.lock().claimed = None;
        }
        Some(response)
    }

    async fn insist<F: Future<Output = Option<OwnJobResponse>>>(&self, call: impl Fn() -> F) -> Option<OwnJobResponse> {
        let mut backoff = Backoff::default();
        loop {
            let response = call().await;
            if response.is_some() || self.usable_link().is_none() || backoff.failures() == END_RETRIES {
                return response;
            }
            backoff.wait().await;
        }
    }

    fn usable_link(&self) -> Option<&PlacementLink> {
        self.link.as_ref().filter(|_| self.known.lock().silent_until.is_none_or(|until| Instant::now() >= until))
    }

    async fn ask<F>(&self, call: impl Fn(PlacementLeader) -> F) -> Option<OwnJobResponse>
    where
        F: Future<Output = Result<Response<OwnJobResponse>, Status>>,
    {
        let response = Box::pin(self.usable_link()?.ask(call)).await;
        if let Err(status) = &response {
            tracing::debug!(error = %status, "failed to report a job to placement");
            if status.code() == Code::Unimplemented || PlacementLink::is_refused(status) {
                let pause = if status.code() == Code::Unimplemented { UNKNOWN_PAUSE } else { REFUSED_PAUSE };
                self.known.lock().silent_until = Some(Instant::now() + pause);
            }
        }
        response.ok()
    }
}
