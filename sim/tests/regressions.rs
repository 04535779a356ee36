//! Bugs that only a whole simulated run reaches. A seed repeats its run only until the code changes, so each test runs
//! seeds until one hits the bug's coverage mark. A bug that a script or a unit test can reach is tested there instead.
#![cfg(feature = "failpoints")]

use nokv_engine::{coverage, failpoint};
use nokv_raftstore::coverage::{BROKEN_APPEND, COMPACTION_LOST, SPLIT_WITH_COMMITTED_LOG};
use nokv_server::executor::coverage::REPLICA_AHEAD;
use nokv_sim::coverage::{
    BACKUP_EXPIRES_WHILE_IDLE, DRILL_REJOINS_PROMOTED, INITIAL_COPY_OUTLASTS_HOLD, JOB_BEGINS_WITHOUT_CALLER,
    LATER_COPY_OUTLASTS_HOLD, LOST_STORE_IS_MEMBER, RESTORED_PREFIX_IS_EMPTY,
};
use nokv_sim::mutations::MUTATIONS;
use nokv_sim::scenario::STRANGE;
use nokv_sim::search::search;
use nokv_sim::{jobs, sites};

use crate::scenarios::{passes, scenario};

/// Seeds within which every mark must be hit.
const SEEDS: u64 = 400;

/// Calls `run` with one seed after another until `mark` is hit. `run` asserts that its seed passes.
#[track_caller]
pub fn assert_hit(mark: &'static str, run: impl Fn(u64)) {
    failpoint::set(Some(mark));
    coverage::take();
    let found = search(mark, 0..SEEDS, |seed| {
        run(seed);
        coverage::take().contains(mark).then_some(())
    });
    failpoint::set(None);
    assert!(found.is_some(), "none of {SEEDS} seeds hits the mark {mark}; see sim/README.md#regression-tests");
}

#[track_caller]
fn reaches(mark: &'static str, name: &str, seconds: u64) {
    assert_hit(mark, |seed| passes(seed, scenario(name), seconds));
}

/// With `batch_append`, raft-rs may add entries to an empty append that do not follow it. The follower would
/// acknowledge an entry that it lacks, and that entry would be committed on one disk.
#[test]
fn nobody_acknowledges_entries_that_it_does_not_have() {
    reaches(BROKEN_APPEND, "many_clients_unreliable", 20);
}

/// A crash may keep more of the Raft logs than of the data, so a split is applied again after the new region's log has
/// advanced. The apply loop must get the region before its entries.
#[test]
fn a_region_created_again_is_known_before_its_entries() {
    reaches(SPLIT_WITH_COMMITTED_LOG, "splits_unreliable_crashes", 20);
}

/// A replica may have applied more than its leader. A later read at the leader would lack what the replica has shown.
#[test]
fn a_replica_ahead_of_its_leader_shows_nothing_that_the_leader_does_not() {
    reaches(REPLICA_AHEAD, "disks_crashes", 20);
}

/// A crash may undo the compaction of a log. If the region then hibernates, its leader requests no other compaction.
#[test]
fn what_was_compacted_before_a_crash_goes_at_the_start() {
    reaches(COMPACTION_LOST, "images_crashes", 20);
}

/// An emptied member would vote under its former identity, and an acknowledged write would be lost.
#[test]
fn reused_address_does_not_inherit_store_identity() {
    for scenario in STRANGE {
        (0..4).for_each(|seed| passes(seed, scenario, 10));
    }
    let planted = MUTATIONS.iter().find(|mutation| mutation.name == failpoint::ADMIT_ANY_CALLER);
    crate::mutations::assert_found(planted.expect("a row of MUTATIONS"));
}

/// Every initial copy takes longer than the primary holds its garbage collection.
#[test]
fn a_longer_hold_lets_the_initial_copy_end() {
    reaches(INITIAL_COPY_OUTLASTS_HOLD, "sites_switchover", sites::SECONDS);
}

/// The change to semi-synchronous mode waits for a standby that is copied again.
#[test]
fn a_longer_hold_lets_a_later_copy_end() {
    reaches(LATER_COPY_OUTLASTS_HOLD, "sites_semi_sync", sites::SECONDS);
}

/// Retention deletes a backup on time, although no client has requested a timestamp for seconds.
#[test]
fn a_backup_expires_on_an_idle_cluster() {
    reaches(BACKUP_EXPIRES_WHILE_IDLE, "operator", 10);
}

/// The writer has deleted every key of the prefix that is to be restored.
#[test]
fn the_restore_that_is_paused_has_keys() {
    reaches(RESTORED_PREFIX_IS_EMPTY, "jobs_damage", jobs::SECONDS);
}

/// The job of a backup appears, paused, after its caller has timed out.
#[test]
fn a_job_that_begins_after_its_caller_has_left_is_settled() {
    reaches(JOB_BEGINS_WITHOUT_CALLER, "jobs_slow_location", 1);
}

/// A lost store without replicas is still a member, so the old disk of the other store must be declared.
#[test]
fn an_old_disk_is_declared_without_a_store_that_is_lost() {
    reaches(LOST_STORE_IS_MEMBER, "operator", 2);
}

/// After a start from old disks both clusters can be promoted, one of them in a drill.
#[test]
fn a_cluster_in_a_drill_may_rejoin_one_that_was_really_promoted() {
    reaches(DRILL_REJOINS_PROMOTED, "operator", 4);
}
