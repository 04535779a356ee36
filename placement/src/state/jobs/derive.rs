//! The jobs that follow from other records. Those records stay the arguments and checkpoints of their jobs, so that a
//! leader of release 0.3 and one of this release can continue each other's work.

use nokv_engine::WriteBatch;
use nokv_proto::nokvpb::Job;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::replication_record::{Phase as Link, Role};
use nokv_proto::nokvpb::restore_job::Phase;
use prost::Message as _;

use super::{AUTOMATIC_HOLD, SCHEDULE_HOLD};
use crate::state::State;
use crate::state::log_backup::log_hold;
use crate::state::records::Records;

const DERIVED: [Kind; 7] = [
    Kind::BackupSchedule,
    Kind::LogBackup,
    Kind::AutomaticBackup,
    Kind::Restore,
    Kind::Recovery,
    Kind::Replication,
    Kind::Switchover,
];

#[doc(hidden)]
impl State {
    /// Starts and ends jobs as the other records say. The leader calls it before it proposes a batch.
    pub fn derive_jobs(&mut self, now_ms: u64, batch: &mut WriteBatch) {
        if self.stores_jobs() && !std::mem::replace(&mut self.jobs.are_stored, true) {
            self.jobs().for_each(|job| Records(batch).job(job.id, Some(job)));
        }
        for kind in DERIVED {
            self.derive_job(kind, now_ms, batch);
        }
        let is_unsure = self.is_replacing_data();
        let outdated =
            |job: &&Job| !job.has_ended() && (job.is_leased() && is_unsure || self.is_superseded(job, now_ms));
        for job in self.jobs().filter(outdated).cloned().collect::<Vec<_>>() {
            self.enter(job, JobState::Cancelled, now_ms, batch);
        }
    }

    /// True while writes may be lost or discarded for which the checkpoints of leased jobs stand.
    pub(super) fn is_replacing_data(&self) -> bool {
        let restores_all = self.restore.mappings.iter().any(|mapping| mapping.to.is_empty()) && self.is_restoring();
        restores_all || self.is_recovering() || self.replication.role() == Role::Standby
    }

    /// True for a stopped backup whose hold has expired, once another one was started in its location.
    fn is_superseded(&self, job: &Job, now_ms: u64) -> bool {
        let is_held = |name: &String| self.holders.get(name).is_some_and(|hold| hold.until_ms > now_ms);
        let is_later = |other: &Job| other.id > job.id && other.kind == job.kind && other.subject == job.subject;
        // One without a hold may be complete.
        let has_expired = !job.holds.is_empty() && !job.holds.iter().any(is_held);
        job.kind() == Kind::Backup && !job.is_active() && has_expired && self.jobs().any(is_later)
    }

    fn derive_job(&mut self, kind: Kind, now_ms: u64, batch: &mut WriteBatch) {
        let (wanted, mut current) = (self.wanted_job(kind), self.unfinished_jobs(kind).next().cloned());
        let is_over = |job: &mut Job| match kind {
            // Its owner ends it, and knows why.
            Kind::Restore => job.object_id != self.restore.id || wanted.is_none() && !job.is_active(),
            _ => wanted.as_ref().is_none_or(|wanted| wanted.object_id != job.object_id),
        };
        if let Some(job) = current.take_if(is_over) {
            let has_goal = matches!(kind, Kind::Restore | Kind::Recovery | Kind::Switchover);
            let is_aborted =
                job.state() == JobState::Cancelling || kind == Kind::Restore && self.restore.phase() == Phase::Aborted;
            let state = if has_goal && !is_aborted { JobState::Done } else { JobState::Cancelled };
            self.enter(Job { error: String::new(), ..job }, state, now_ms, batch);
        }
        let Some(wanted) = wanted else { return };
        let new = || Job { state: JobState::Running.into(), ..wanted.clone() };
        let Some(mut job) = current.or_else(|| self.create_job(new(), now_ms, batch).ok()) else { return };
        if (&job.subject, &job.arguments) != (&wanted.subject, &wanted.arguments) {
            let Job { id, epoch, holds, damaged_files, .. } = job;
            let changed = Job { id, epoch, holds, damaged_files, started_ms: now_ms, ..wanted };
            self.enter(changed, JobState::Running, now_ms, batch);
        } else if wanted.state() == JobState::Failed && job.is_active() {
            self.release_holds(&mut job, batch);
            self.enter(Job { error: wanted.error, ..job }, JobState::Failed, now_ms, batch);
        } else if wanted.state() == JobState::Cancelling && job.state() == JobState::Running && job.owner.is_empty() {
            self.enter(job, JobState::Cancelling, now_ms, batch);
        }
    }

    /// The job of this kind that the records call for.
    fn wanted_job(&self, kind: Kind) -> Option<Job> {
        let job = |object_id, subject: String| Job { kind: kind.into(), object_id, subject, ..Job::default() };
        let (restore, link) = (&self.restore, &self.replication);
        let with_peer = |word| job(link.link_id, format!("{word} cluster {}", link.peer_cluster_id));
        Some(match kind {
            Kind::BackupSchedule => {
                let schedule = self.backup_schedule.as_ref()?;
                let (arguments, holds) = (schedule.encode_to_vec().into(), vec![SCHEDULE_HOLD.to_owned()]);
                Job { arguments, holds, ..job(0, schedule.location.clone()) }
            }
            Kind::LogBackup => {
                let task = self.wanted_log_backup()?;
                let state = if task.stopped { JobState::Failed } else { JobState::Running }.into();
                Job { state, error: task.failure, holds: vec![log_hold(task.id)], ..job(task.id, task.target) }
            }
            Kind::AutomaticBackup => {
                let task = self.log_backup().filter(|task| !task.stopped)?;
                Job { holds: vec![AUTOMATIC_HOLD.to_owned()], ..job(task.id, task.target) }
            }
            Kind::Restore if restore.id != 0 => {
                let state = match restore.phase() {
                    Phase::Checking | Phase::Writing | Phase::Opening => JobState::Running,
                    Phase::Removing | Phase::Releasing => JobState::Cancelling,
                    Phase::Done | Phase::Aborted => return None,
                };
                Job { state: state.into(), ..job(restore.id, restore.location.clone()) }
            }
            Kind::Recovery if self.is_recovering() => {
                job(self.recovery_number(), format!("recovery {}", self.recovery_number()))
            }
            Kind::Replication if link.role() == Role::Primary => with_peer("to"),
            Kind::Replication if link.role() == Role::Standby => with_peer("from"),
            Kind::Switchover if !link.fenced => match link.phase() {
                Link::Draining | Link::Demoting | Link::Promoting | Link::Opening => with_peer("with"),
                _ => return None,
            },
            _ => return None,
        })
    }
}
