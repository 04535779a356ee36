//! The kinds of job, of which a run repeats two. A job is short, so a fault is aimed at most commands.
//! No command has to succeed: the rules judge what placement has recorded.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join;
use nokv_proto::nokvpb::control_job_request::Action;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{BackupSchedule, CreateBackupRequest, DeleteBackupRequest, RestoreSource};
use nokv_server::restore::END_OF_LOG;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{PREFIXES, SPACE, Story, eventually};
use crate::faults::begins;
use crate::random::Random;
use crate::status::{copy_of_location, leader};
use crate::world::Loss;

/// What an operator does again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Backup,
    Schedule,
    Log,
    Restore,
    Deletion,
    Leased,
}

impl Work {
    fn kind(self) -> Kind {
        match self {
            Work::Backup | Work::Deletion => Kind::Backup,
            Work::Schedule => Kind::BackupSchedule,
            Work::Log => Kind::LogBackup,
            Work::Restore => Kind::Restore,
            Work::Leased => Kind::IndexBuild,
        }
    }
}

/// Retention has work within a run.
fn any_schedule(random: &mut Random) -> BackupSchedule {
    let (every_s, full_every_s, keep_s) = (random.between(1, 3), random.between(1, 6), random.between(1, 4));
    BackupSchedule { every_s, full_every_s, keep_s, ..Default::default() }
}

impl Story {
    /// Draws the pair, and makes what it builds on.
    pub(super) async fn choose_pair(&self, random: &mut Random) -> Result<[Work; 2], String> {
        use Work::{Backup, Deletion, Leased, Log, Restore, Schedule};
        let all = [Backup, Backup, Schedule, Schedule, Log, Restore, Restore, Restore, Deletion, Leased];
        let pair = [(); 2].map(|()| random.pick(&all).copied().unwrap_or(Backup));
        self.world.note(format_args!("jobs: {pair:?}"));
        if pair.contains(&Log) || random.chance(400) {
            eventually("the log starts", async || self.operator.start_log(random.between(300, 1_500)).await).await?;
        }
        if !pair.contains(&Schedule) {
            self.operator.complete_backup().await?;
        }
        Ok(pair)
    }

    /// Runs for ever.
    pub(super) async fn repeat(&self, work: Work, mut random: Random) {
        if work == Work::Leased {
            join(self.compete(random.fork()), self.compete(random)).await;
            return;
        }
        loop {
            sleep(random.millis(0, 1_200)).await;
            for job in self.operator.unfinished(work.kind()) {
                if !job.is_active() && random.chance(700) {
                    let action = if random.chance(700) { Action::Resume } else { Action::Cancel };
                    let _ = timeout(Duration::from_secs(1), self.operator.control(job.id, action)).await;
                }
            }
            // The caller is killed after this time.
            let life = if random.chance(250) { random.millis(1, 300) } else { Duration::from_secs(3) };
            let (command, strike) = (self.command(work, random.fork()), self.strike(work.kind(), random.fork()));
            let _ = join(timeout(life, command), timeout(Duration::from_secs(3), strike)).await;
        }
    }

    async fn command(&self, work: Work, mut random: Random) -> Result<(), Status> {
        let (operator, request_id) = (&self.operator, random.chance(600).then(|| random.number()));
        let backups = copy_of_location(&self.world).backups().await.unwrap_or_default();
        let backup = random.pick(&backups).map_or(0, |entry| entry.id);
        match work {
            Work::Schedule => operator.set_schedule(random.chance(850).then(|| any_schedule(&mut random))).await,
            Work::Log if random.chance(300) => operator.stop_log().await,
            Work::Log => operator.start_log(random.between(300, 1_500)).await,
            Work::Deletion if backup != 0 && random.chance(700) => {
                let (cascade, with_log) = (random.chance(500), random.chance(200));
                operator.delete(DeleteBackupRequest { id: backup, cascade, with_log, ..Default::default() }).await
            }
            Work::Restore => {
                // It replaces the record of the last one.
                self.rules.look();
                let source = self.any_source(backup, &mut random);
                reconnecting(async || operator.restore(source.clone(), request_id).await).await
            }
            _ => {
                let resume_id = if random.chance(150) { backup } else { 0 };
                let (incremental, hold_for_s) = (random.chance(700), random.below(3) * 4);
                let asked = CreateBackupRequest { incremental, hold_for_s, resume_id, ..Default::default() };
                reconnecting(async || operator.back_up(asked.clone(), request_id).await.map(drop)).await
            }
        }
    }

    fn any_source(&self, backup: u64, random: &mut Random) -> RestoreSource {
        let (backup, to) = match (self.operator.running_log(), random.below(4)) {
            (Some(_), 0) => (0, END_OF_LOG),
            (Some(log), 1 | 2) => (0, random.between(backup, log.checkpoint)),
            (_, 0) => (0, 0),
            _ => (backup, 0),
        };
        let number = self.world.moment();
        let (scope, name, new_name) = match PREFIXES.get(random.index(3)) {
            Some(prefix) => {
                (Scope::Prefix, *prefix, format!("{}{number}/", if random.chance(500) { "c" } else { "p" }))
            }
            None => (Scope::Space, SPACE, format!("restored-{number}")),
        };
        let (scope, name, new_name) = (scope.into(), name.into(), new_name.into());
        RestoreSource { backup, to, scope, name, new_name, ..Default::default() }
    }

    /// At most one fault, while the job is likely to run.
    async fn strike(&self, kind: Kind, mut random: Random) {
        let (world, longest_ms) = (&self.world, if random.chance(500) { 80 } else { 400 });
        sleep(random.millis(0, longest_ms)).await;
        let (loss, downtime) = (Loss::AllBut(random.below(1_001)), random.millis(0, 1_000));
        match (random.below(12), world.options.placement.as_ref().zip(leader(world))) {
            (0, Some((hosts, node))) => hosts.kill(node.store, loss, Some(downtime)),
            (1, Some((_, node))) => node.steps_to_live.store(random.between(1, 20), Ordering::Relaxed),
            (2, _) => random.pick(&world.nodes()).into_iter().for_each(|it| world.kill(it.store, loss, Some(downtime))),
            (3, _) => {
                begins(world, format_args!("calls to the location fail"));
                world.backup_target().fail_next(random.between(1, 4));
            }
            (4, _) => {
                begins(world, format_args!("the location goes down for {downtime:?}"));
                world.backup_target().set_down_after(random.below(10));
                sleep(downtime).await;
                world.backup_target().set_down(false);
            }
            (5..9, _) => {
                if let Some(job) = random.pick(&self.operator.unfinished(kind)) {
                    self.operator
                        .control(job.id, if random.chance(500) { Action::Pause } else { Action::Cancel })
                        .await;
                }
            }
            _ => {}
        }
    }
}

async fn reconnecting(call: impl AsyncFn() -> Result<(), Status>) -> Result<(), Status> {
    loop {
        match call().await {
            Err(status) if status.code() != Code::FailedPrecondition => sleep(Duration::from_millis(300)).await,
            outcome => return outcome,
        }
    }
}
