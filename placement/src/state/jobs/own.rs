//! What the owner of a job does. Placement's leader adopts its kinds; other processes claim theirs with a lease.
//! Every later change names the epoch of the claim, and is refused under any other.

use nokv_engine::{WriteBatch, for_log};
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::{Job, JobReport};

use super::{JobRefusal, Ownership, Result, SCHEDULE_HOLD};
use crate::state::events::one_line;
use crate::state::{Refusal, State};

/// How long an error is retried before it is a problem.
const ERROR_GRACE_MS: u64 = 10_000;
const LEASE_MS_MAX: u64 = 600_000;
/// Of a checkpoint, and of the two keys together.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
const ERROR_BYTES_MAX: usize = 1_024;
const TEXT_BYTES_MAX: usize = 256;

#[doc(hidden)]
impl State {
    /// The job, if `owner` still has it.
    pub fn owned_job(&self, owner: Ownership) -> Result<&Job> {
        let is_owned = |job: &&Job| job.epoch == owner.epoch && job.is_active() && !job.owner.is_empty();
        self.jobs.by_id.get(&owner.id).filter(is_owned).ok_or(JobRefusal::NotOwner)
    }

    /// Makes placement's leader, called `owner`, the owner.
    pub fn adopt_job(&mut self, id: u64, owner: String, batch: &mut WriteBatch) -> Result<Job> {
        let job = self.job(id).ok().filter(|job| job.is_active()).ok_or(JobRefusal::NotOwner)?.clone();
        Ok(self.put_job(Job { owner, epoch: job.epoch + 1, is_exclusive: false, ..job }, batch))
    }

    /// `Jobs.ClaimJob`: the job if there is one, and whether the caller owns it now.
    pub fn claim_job(
        &mut self,
        claim: Job,
        lease_ms: u64,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<(Option<Job>, bool)> {
        let is_leased = claim.is_leased();
        if !is_leased && !matches!(claim.kind(), Kind::Recovery | Kind::Switchover | Kind::Replication) {
            return Err(Refusal::Wrong("jobs of this kind cannot be claimed").into());
        }
        if claim.owner.is_empty() || claim.start_key.len() + claim.end_key.len() > PAYLOAD_BYTES_MAX {
            return Err(Refusal::Wrong("a claim must name its owner, and its keys must not exceed 16 KiB").into());
        }
        let identity = |job: &Job| is_leased.then(|| (job.object_id, job.start_key.clone(), job.end_key.clone()));
        let known = self.unfinished_jobs(claim.kind()).find(|job| identity(job) == identity(&claim)).cloned();
        if claim.has_ended() {
            let may_end = |job: &Job| is_leased && (claim.state() == JobState::Done || job.lease_until_ms <= now_ms);
            let ended = known.filter(may_end).map(|job| self.enter(job, claim.state(), now_ms, batch));
            return Ok((ended, false));
        }
        let Job { kind, object_id, start_key, end_key, subject, owner, request_id, .. } = claim;
        let job = match known {
            Some(job) => job,
            None if !is_leased || self.is_replacing_data() => {
                return Ok((None, false));
            }
            None => {
                let subject = one_line(&subject, TEXT_BYTES_MAX);
                self.create_job(Job { kind, object_id, start_key, end_key, subject, ..Job::default() }, now_ms, batch)?
            }
        };
        if !job.is_active() || is_leased && job.lease_until_ms > now_ms && job.request_id != request_id {
            return Ok((Some(job), false));
        }
        let (owner, lease_until_ms) = (one_line(&owner, TEXT_BYTES_MAX), now_ms + lease_ms.min(LEASE_MS_MAX));
        Ok((Some(self.put_job(Job { owner, request_id, lease_until_ms, epoch: job.epoch + 1, ..job }, batch)), true))
    }

    /// Stores an owner's report. Placement's leader has no lease.
    pub fn report_job(
        &mut self,
        owner: Ownership,
        report: JobReport,
        lease_ms: Option<u64>,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<Job> {
        let (mut job, mut state) = (self.owned_job(owner)?.clone(), report.state());
        if lease_ms.is_some() != (job.lease_until_ms != 0) {
            return Err(JobRefusal::NotOwner);
        }
        if report.checkpoint.len() > PAYLOAD_BYTES_MAX || matches!(state, JobState::Paused | JobState::Cancelling) {
            return Err(Refusal::Wrong("a report cannot pause a job, and its checkpoint must not exceed 16 KiB").into());
        }
        let progress = one_line(&report.progress, TEXT_BYTES_MAX);
        if (&job.checkpoint, &job.progress) != (&report.checkpoint, &progress) {
            (job.checkpoint, job.progress, job.changed_ms) = (report.checkpoint, progress, now_ms);
        }
        let due_ms = if report.is_permanent { now_ms } else { now_ms + ERROR_GRACE_MS };
        job.error_due_ms = match (report.error.is_empty(), job.error.is_empty()) {
            (true, _) => 0,
            (false, true) => due_ms,
            (false, false) => due_ms.min(job.error_due_ms),
        };
        job.error = one_line(&for_log(&report.error), ERROR_BYTES_MAX);
        job.lease_until_ms = lease_ms.map_or(0, |lease_ms| now_ms + lease_ms.min(LEASE_MS_MAX));
        if state == JobState::Running && lease_ms != Some(0) {
            return Ok(self.put_job(job, batch));
        }
        if lease_ms.is_some() && !job.is_leased() {
            // It ends with its record.
            state = JobState::Running;
        }
        Ok(self.enter(job, state, now_ms, batch))
    }

    /// Sets a hold that ends with the job, or releases it if `ttl_s` is 0. False if the safe point has passed it.
    pub fn hold_for_job(
        &mut self,
        owner: Ownership,
        (name, timestamp, ttl_s): (String, u64, i64),
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<bool> {
        let mut job = self.owned_job(owner)?.clone();
        // An automatic backup may count as a scheduled one, and outlast the schedule.
        if name == SCHEDULE_HOLD && self.backup_schedule.is_none() {
            return Ok(false);
        }
        self.hold_safe_point(name.clone(), timestamp, ttl_s, now_ms, batch)?;
        // Other names are among their jobs' holds from the start, or were asked for with `--hold-for`.
        if let Some(backup) = name.strip_prefix("backup/").and_then(|id| id.parse().ok()) {
            let former = self.jobs().find(|other| other.id != job.id && other.holds.contains(&name)).cloned();
            if let Some(mut former) = former {
                former.holds.retain(|held| *held != name);
                self.put_job(former, batch);
            }
            job.holds.retain(|held| *held != name);
            job.holds.extend(self.holders.contains_key(&name).then_some(name));
            if job.kind() == Kind::Backup && ttl_s > 0 {
                job.object_id = backup;
            }
            self.put_job(job, batch);
        }
        Ok(timestamp >= self.safe_point)
    }

    /// The job that is writing a backup to `location`.
    pub fn writer_of(&self, location: &str) -> Option<&Job> {
        self.jobs().find(|job| job.is_exclusive && job.subject == location)
    }

    /// Takes or gives up the right to write a backup to the job's location.
    pub fn set_exclusive(&mut self, owner: Ownership, is_exclusive: bool, batch: &mut WriteBatch) -> Result<()> {
        let job = self.owned_job(owner)?.clone();
        if is_exclusive && self.writer_of(&job.subject).is_some_and(|writer| writer.id != job.id) {
            return Err(JobRefusal::Busy);
        }
        self.put_job(Job { is_exclusive, ..job }, batch);
        Ok(())
    }

    /// Stores what a look at the location of `checked` has found, unless that job has changed its arguments since.
    pub fn set_unrestorable(&mut self, checked: &Job, batch: &mut WriteBatch) {
        let is_same = |job: &&Job| job.is_active() && job.arguments == checked.arguments;
        if let Some(job) = self.job(checked.id).ok().filter(is_same).cloned() {
            let unrestorable = one_line(&checked.unrestorable, ERROR_BYTES_MAX);
            self.put_job(Job { unrestorable, damaged_files: checked.damaged_files.clone(), ..job }, batch);
        }
    }
}
