//! Random histories of jobs, through changes of the leader and an upgrade.
//! After every step the invariants of the module are checked from outside.

use nokv_engine::{Engine as _, MemoryEngine};
use nokv_proto::nokvpb::control_job_request::Action;
use nokv_proto::nokvpb::{BackupSchedule, CreateBackupRequest, JobReport, LogBackupTask};
use nokv_proto::version::Version;

use super::*;
use crate::state::Command;

fn cluster(batch: &mut WriteBatch) -> State {
    let mut state = State::default();
    state.decide(Command::Initialize { cluster_id: 7 }, 0, batch).unwrap();
    state.begin_at(Version::new(0, 3), false, batch);
    state
}

fn ownership(job: &Job) -> Ownership {
    Ownership { id: job.id, epoch: job.epoch }
}

fn step(state: &mut State, owners: &mut Vec<Ownership>, random: &mut fastrand::Rng, now: u64, batch: &mut WriteBatch) {
    let unfinished: Vec<u64> = state.jobs().filter(|job| !job.has_ended()).map(|job| job.id).collect();
    let id = random.choice(unfinished).unwrap_or(0);
    let owner = owners.iter().rev().nth(random.usize(..4)).copied().unwrap_or(Ownership { id, epoch: 0 });
    let is_latest = owners.iter().rfind(|it| it.id == owner.id) == Some(&owner);
    match random.u8(..9) {
        0 => drop(state.start_backup(&CreateBackupRequest::default(), now, now, batch)),
        1 => {
            let schedule =
                BackupSchedule { every_s: random.u64(1..3), full_every_s: 3, keep_s: 3, ..Default::default() };
            state.set_backup_schedule(random.bool().then_some(schedule), batch).unwrap();
        }
        2 => {
            let task = LogBackupTask { id: now, stopped: random.bool(), ..Default::default() };
            state.put_log_task(&task, now, batch).unwrap();
        }
        3 | 4 => owners.extend(state.adopt_job(id, "store 1".into(), batch).as_ref().map(ownership)),
        5 => {
            let action = random.choice([Action::Pause, Action::Resume, Action::Cancel]).unwrap();
            drop(state.control_job(id, action, now, batch));
        }
        6 if state.stores_jobs() => {
            let held = state.hold_for_job(owner, (backup_hold(random.u64(1..4)), now, 3_600), now, batch);
            assert!(held.is_err() || is_latest, "a former owner has set a hold");
        }
        7 if state.job(owner.id).is_ok_and(|job| job.kind() == Kind::Backup) => {
            let next = random.choice([JobState::Failed, JobState::Done]).unwrap();
            let report = JobReport { state: next.into(), ..Default::default() };
            assert!(state.report_job(owner, report, None, now, batch).is_err() || is_latest);
        }
        _ => drop(state.set_exclusive(owner, true, batch)),
    }
}

#[test]
fn holds_end_with_their_jobs_and_former_owners_change_nothing() {
    for seed in 0..40 {
        let (mut random, engine, mut batch) = (fastrand::Rng::with_seed(seed), MemoryEngine::new(), WriteBatch::new());
        let (mut state, mut owners) = (cluster(&mut batch), Vec::new());
        for now in 1..400 {
            if now == 100 {
                state.begin_at(Version::new(0, 4), false, &mut batch);
            }
            step(&mut state, &mut owners, &mut random, now, &mut batch);
            state.derive_jobs(now, &mut batch);
            state.check_records(&batch).unwrap();
            engine.write(&std::mem::take(&mut batch), false).unwrap();
            for name in state.holders().keys() {
                let holding = state.jobs().filter(|job| !job.has_ended() && job.holds.contains(name));
                assert_eq!(holding.count(), 1, "seed {seed}: {name}");
            }
            assert!(state.jobs().filter(|job| job.is_exclusive).count() <= 1, "seed {seed}");
            assert!(state.jobs().filter(|job| job.has_ended()).count() <= 4 * ENDED_MAX);
            assert_eq!(state.unfinished_jobs(Kind::BackupSchedule).count(), state.backup_schedule().iter().count());
            assert!(
                state.jobs().all(|job| job.is_active() || job.has_ended() || state.job_problem(job, now).is_some())
            );
            if random.u8(..20) == 0 {
                let loaded = State::load(&engine.view()).unwrap();
                assert!(loaded.jobs().eq(state.jobs().filter(|_| now >= 100)), "seed {seed}");
                state = loaded;
                state.derive_jobs(now, &mut batch);
            }
        }
    }
}

#[test]
fn a_lease_keeps_others_out_and_the_next_owner_gets_the_checkpoint() {
    let batch = &mut WriteBatch::new();
    let mut state = cluster(batch);
    let claim = |request_id| Job { kind: Kind::IndexBuild.into(), owner: "a".into(), request_id, ..Job::default() };
    let first = ownership(&state.claim_job(claim(1), 1_000, 1, batch).unwrap().0.unwrap());
    let report = JobReport { checkpoint: "k".into(), error: "no".into(), ..Default::default() };
    state.report_job(first, report.clone(), Some(20_000), 1, batch).unwrap();
    assert!(!state.claim_job(claim(2), 1_000, 20_000, batch).unwrap().1);
    assert!(state.job_problems(10_000).is_empty());
    assert!(state.job_problems(10_001)[0].cause.ends_with("keeps failing: no"));
    assert!(state.job_problems(200_000)[0].cause.contains("no owner"));
    let (job, accepted) = state.claim_job(claim(2), 1_000, 20_001, batch).unwrap();
    assert!(accepted && job.unwrap().checkpoint == "k");
    assert_eq!(state.report_job(first, report, Some(1), 20_002, batch), Err(JobRefusal::NotOwner));
}

#[test]
fn a_later_backup_ends_a_paused_one_only_after_its_hold_has_expired() {
    for (ttl_s, expected) in [(0, JobState::Paused), (9, JobState::Paused), (1, JobState::Cancelled)] {
        let (batch, request) = (&mut WriteBatch::new(), CreateBackupRequest::default());
        let mut state = cluster(batch);
        let id = state.start_backup(&request, 1, 1, batch).unwrap().id;
        let owner = ownership(&state.adopt_job(id, "store 1".into(), batch).unwrap());
        state.hold_for_job(owner, (backup_hold(5), 5, ttl_s), 1, batch).unwrap();
        state.control_job(id, Action::Pause, 1, batch).unwrap();
        state.start_backup(&request, 2, 2_000, batch).unwrap();
        state.derive_jobs(2_000, batch);
        assert_eq!(state.job(id).unwrap().state(), expected, "{ttl_s}");
    }
}

#[test]
fn a_two_way_replicator_that_renews_its_lease_must_also_make_progress() {
    let batch = &mut WriteBatch::new();
    let mut state = cluster(batch);
    let claim = Job { kind: Kind::TwoWay.into(), owner: "replicator".into(), ..Job::default() };
    let owner = ownership(&state.claim_job(claim, 10_000, 1, batch).unwrap().0.unwrap());
    let mut problems_after = |progress: &str, now_ms: u64| {
        let report = JobReport { progress: progress.to_owned(), ..Default::default() };
        state.report_job(owner, report, Some(10_000), now_ms, batch).unwrap();
        state.job_problems(now_ms)
    };
    assert!(problems_after("", 900_000).is_empty(), "release 0.4 reports no progress");
    assert!(problems_after("a", 1_000_000).is_empty() && problems_after("a", 1_120_000).is_empty());
    let stalled = problems_after("a", 1_150_000);
    assert!(stalled[0].cause.ends_with("has made no progress for 150 s") && !stalled[0].is_failure);
    assert!(problems_after("b", 1_150_001).is_empty());
}

#[test]
fn a_backup_or_a_schedule_that_hangs_without_an_error_is_a_problem() {
    const HOUR_MS: u64 = 3_600_000;
    let batch = &mut WriteBatch::new();
    let mut state = cluster(batch);
    let schedule = BackupSchedule { every_s: 3_600, full_every_s: 3_600, keep_s: 86_400, ..Default::default() };
    state.set_backup_schedule(Some(schedule), batch).unwrap();
    state.derive_jobs(1, batch);
    let id = state.start_backup(&CreateBackupRequest::default(), 1, 1, batch).unwrap().id;
    let owner = ownership(&state.adopt_job(id, "store 1".into(), batch).unwrap());
    assert_eq!([HOUR_MS / 4, HOUR_MS, 3 * HOUR_MS].map(|now_ms| state.job_problems(now_ms).len()), [0, 1, 2]);
    let report = JobReport { progress: "1 of 2 ranges".to_owned(), ..Default::default() };
    state.report_job(owner, report, None, HOUR_MS, batch).unwrap();
    assert!(state.job_problems(HOUR_MS).is_empty());
}
