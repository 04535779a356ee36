//! Every seed that once found something. A seed repeats its run only until the code changes, so each test also says
//! what reaches its bug today: a coverage mark, a script, another test, or a planted bug.

use std::ops::Range;
use std::path::Path;

use nokv_engine::coverage;
use nokv_raftstore::coverage::{BROKEN_APPEND, COMPACTION_LOST, SPLIT_WITH_COMMITTED_LOG};
use nokv_server::executor::coverage::REPLICA_AHEAD;
use nokv_sim::scenario::STRANGE;

use crate::scenarios::{passes, scenario};

/// Each mark, with the scenario and the seeds that are tried for it. `scripts/sim.sh --verbose` shows which hit it.
const SEARCHES: [(&str, &str, Range<u64>); 4] = [
    (BROKEN_APPEND, "many_clients_unreliable", 0..400),
    (SPLIT_WITH_COMMITTED_LOG, "splits_unreliable_crashes", 0..400),
    (REPLICA_AHEAD, "disks_crashes", 0..400),
    (COMPACTION_LOST, "images_crashes", 0..400),
];

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs seeds until one hits `mark`. All of them must pass.
fn reaches(mark: &str) {
    if !cfg!(feature = "failpoints") {
        return;
    }
    let (_, name, seeds) = SEARCHES.into_iter().find(|search| search.0 == mark).expect("a row of SEARCHES");
    coverage::take();
    let found = seeds.clone().find(|seed| {
        passes(*seed, scenario(name), 20);
        coverage::take().contains(mark)
    });
    let Some(seed) = found else {
        panic!("no seed in {seeds:?} of {name} hits the mark {mark}; find a scenario with scripts/sim.sh --verbose");
    };
    println!("seed {seed} of {name} hits the mark {mark}");
}

/// Checks that raftstore still has the script that reaches the bug.
#[track_caller]
fn scripted(script: &str) {
    assert!(Path::new(WORKSPACE).join("raftstore/testscripts").join(script).is_file(), "no script {script}");
}

/// Checks that `file` still has the test that reaches the bug.
#[track_caller]
fn tested(file: &str, test: &str) {
    let source = std::fs::read_to_string(Path::new(WORKSPACE).join(file));
    assert!(source.is_ok_and(|source| source.contains(&format!("fn {test}("))), "no test {test} in {file}");
}

/// The row of the mutation check that plants the bug again.
#[cfg(feature = "failpoints")]
#[track_caller]
fn planted(bug: &str) -> &'static nokv_sim::mutations::Mutation {
    nokv_sim::mutations::MUTATIONS.iter().find(|mutation| mutation.name == bug).expect("a row of MUTATIONS")
}

/// A leader whose follower rejected an empty append put entries into that append (raft-rs with `batch_append`): the
/// follower acknowledged an entry that it did not have, which then counted as committed on one disk.
#[test]
fn nobody_acknowledges_entries_that_it_does_not_have() {
    passes(201, scenario("many_clients_unreliable"), 20);
    passes(205, scenario("many_clients_unreliable_crashes"), 20);
    reaches(BROKEN_APPEND);
}

/// After a crash that kept more of the raft logs than of the data, a split was applied again while the new region's log
/// had gone on: its entries came to the apply loop before the region did, and the node could not go on.
#[test]
fn a_region_created_again_is_known_before_its_entries() {
    passes(185, scenario("splits_crashes"), 20);
    passes(44, scenario("splits_members_images_unreliable_crashes"), 20);
    reaches(SPLIT_WITH_COMMITTED_LOG);
}

/// The store of a removed peer took a member that lagged for removed as well, and notified it.
#[test]
fn a_member_that_lags_is_not_taken_for_removed() {
    passes(226, scenario("members_unreliable_crashes"), 20);
    scripted("members/a_removed_peers_store_says_nothing_of_members_that_lag");
    tested("raftstore/tests/races.rs", "a_peer_without_data_tells_nobody_that_it_was_removed");
}

/// A replica that had applied more than its leader served a read of now from that, and the leader the next one without.
#[test]
fn a_replica_ahead_of_its_leader_shows_nothing_that_the_leader_does_not() {
    passes(929, scenario("disks_crashes"), 20);
    reaches(REPLICA_AHEAD);
}

/// A reader took "nothing at the primary" for a protocol violation, when garbage collection had ended the lock it had
/// met.
#[test]
fn a_lock_that_gc_has_ended_is_rolled_back() {
    passes(129, scenario("members_unreliable"), 20);
    tested(
        "server/src/executor/tests/gc.rs",
        "who_committed_before_the_safe_point_rose_learns_it_and_nobody_is_called_rolled_back",
    );
}

/// A learner that restarted while its region was hibernated had nobody to learn from what was committed.
#[test]
fn a_learner_that_restarts_learns_what_is_committed() {
    passes(380, scenario("splits_members_images_unreliable_crashes"), 20);
    scripted("hibernate/a_learner_that_restarts_wakes_its_leader");
}

/// A learner that was removed while nobody could notify it stayed for ever.
#[test]
fn a_removed_learner_goes_in_the_end() {
    passes(274, scenario("members_unreliable_crashes"), 20);
    scripted("members/a_learner_that_was_removed_while_away_goes_by_itself");
}

/// After a crash that kept the log of a region that was created by a split, and lost the split: its parent, which
/// was merged into it elsewhere, went for that before it had applied the split once more.
#[test]
fn a_region_is_created_again_before_its_parent_goes() {
    passes(230, scenario("merges_crashes"), 20);
    tested("raftstore/tests/races.rs", "the_parents_log_alone_says_that_a_split_is_committed");
    tested("raftstore/tests/races.rs", "a_removed_parent_applies_its_split_before_it_goes");
}

/// A client asked for a region that was merged into one that did not hold its keys any more, again and again.
#[test]
fn a_client_finds_the_keys_of_a_region_that_was_merged_and_split() {
    passes(108, scenario("merges_one_client"), 20);
    passes(51, scenario("merges_unreliable"), 20);
    tested(
        "client/src/routing/region_cache.rs",
        "what_a_store_has_no_more_is_forgotten_even_if_it_says_nothing_of_its_keys",
    );
}

/// A request that came late left a lock when everything had been read: that is for the next reader, not a defect.
#[test]
fn late_requests_of_the_dead_are_waited_for() {
    passes(673, scenario("many_clients_unreliable_crashes"), 20);
    tested("sim/src/run.rs", "a_lock_that_comes_after_the_last_read_is_read_again");
}

/// A node whose disk failed while it took up where it had stopped never came back: the simulator's own fault.
#[test]
fn a_node_that_fails_at_its_start_comes_back() {
    passes(1_499, scenario("everything_merges"), 20);
    tested("sim/src/world/power.rs", "a_node_whose_disk_fails_at_its_start_is_started_again");
}

/// A node that lost what it had applied counted votes by a membership from before several changes that it had in its
/// log: it did not remember that these were committed.
#[test]
fn nobody_counts_by_a_membership_of_long_ago() {
    passes(1_375, scenario("members_one_client_crashes"), 20);
    scripted("members/members_change_twice_while_a_follower_stands_still");
}

/// One of two members was removed and went at once; the leader crashed, had forgotten that this was committed, and
/// asked for the vote of the other for ever.
#[test]
fn who_stays_needs_no_vote_of_who_was_removed() {
    passes(11_699, scenario("everything_merges"), 20);
    scripted("members/the_last_member_needs_no_vote_of_a_removed_one");
}

/// A raw write that every leader had refused was done by a copy of the request that came seconds late: nothing guards
/// raw writes against copies, and no connection makes any.
#[test]
fn what_was_refused_does_not_come_by_a_copy_of_the_request() {
    passes(25152, scenario("many_clients_unreliable_partitions"), 20);
    tested("sim/src/world/link.rs", "raw_writes_are_never_repeated");
}

/// A member was removed, and had helped to commit the entry behind its removal: it went with it, as it may.
#[test]
fn who_is_removed_may_go_with_what_it_helped_to_commit() {
    passes(32194, scenario("members_unreliable_crashes"), 20);
    tested(
        "sim/src/invariants/acknowledged_on_quorum.rs",
        "a_replica_that_applied_its_removal_counts_for_what_it_held",
    );
}

/// The simulator's own faults: a leader that has not applied a change of members counts by the members before, though
/// the region was split since, and though one of them has gone by that change when it is looked.
#[test]
fn a_leader_counts_by_the_members_that_it_has_applied() {
    passes(19_139, scenario("everything_merges"), 20);
    passes(22_415, scenario("members_images_unreliable_crashes"), 20);
    passes(23_625, scenario("splits_members_images_unreliable_crashes_partitions"), 20);
    tested("sim/src/world/atlas.rs", "a_split_does_not_hide_the_membership_before_a_change");
    tested(
        "sim/src/invariants/acknowledged_on_quorum.rs",
        "a_replica_that_applied_its_removal_counts_for_what_it_held",
    );
}

/// A peer became leader while it applied a snapshot, and looked for changes of members in a log that began after that.
#[test]
fn who_comes_to_lead_while_it_applies_a_snapshot_goes_on() {
    passes(101_927, scenario("everything_changes"), 20);
    tested("raftstore/tests/races.rs", "a_peer_is_elected_while_it_applies_a_snapshot");
}

/// The leader's machine was lost when it alone had on its disk that a member was removed; a follower that had applied
/// it crashed. And the simulator lost machines that, by what the disks of the others said, were not to spare.
#[test]
fn who_follows_knows_the_members_when_its_leader_is_gone() {
    passes(7, scenario("placement_losses_crashes"), 20);
    passes(101_253, scenario("placement_losses_crashes"), 20);
    scripted("members/a_follower_remembers_that_members_changed");
}

/// A store crashed and lost that its log was compacted; then the region hibernated, and nobody compacted it again.
#[test]
fn what_was_compacted_before_a_crash_goes_at_the_start() {
    passes(226_394, scenario("many_clients_partitions_crashes"), 20);
    reaches(COMPACTION_LOST);
}

/// A frozen source went back only when a store had seen its target go by since its last start; both that were left had
/// restarted, and the third machine was gone.
#[test]
fn a_restart_does_not_forget_that_the_target_went_by() {
    passes(236_699, scenario("everything_merges"), 20);
    scripted("merge/a_restart_does_not_forget_that_the_target_changed");
}

/// An answer to a pre-vote of long ago came from a later term: a follower forgot its leader, and voted for another
/// while the lease of the first still stood.
#[test]
fn an_answer_from_a_later_term_does_not_end_a_promise() {
    passes(264_686, scenario("images_unreliable"), 20);
    tested("raftstore/tests/races.rs", "a_late_rejection_of_a_pre_vote_does_not_make_a_follower_forget_its_leader");
}

/// A member was notified that it was removed before it had applied that, and went with what it had helped to commit:
/// the membership that its leader had applied still counted it.
#[test]
fn who_learns_of_its_removal_may_go_with_what_it_helped_to_commit() {
    passes(333_357, scenario("merges_members_images_unreliable_crashes"), 20);
    tested(
        "sim/src/invariants/acknowledged_on_quorum.rs",
        "a_replica_that_was_notified_of_its_removal_counts_for_what_it_held",
    );
}

/// Nobody led the primary's region while its commit was asked for, so the client gave up and rolled back; a late copy
/// of one of the requests then committed the primary, whose secondary was gone.
#[test]
fn who_gives_up_a_commit_rolls_back_its_primary_first() {
    passes(389_773, scenario("many_clients_unreliable_crashes"), 20);
    tested(
        "client/tests/client/lost_answers.rs",
        "secondaries_of_a_refused_commit_stay_until_the_primary_is_rolled_back",
    );
}

/// A learner's store restarted while nobody wrote to the region: its leader held it to be behind for ever, and the peer
/// of a lost machine was never replaced.
#[test]
fn a_learner_that_could_not_be_reached_becomes_a_voter_in_an_idle_region() {
    passes(472_751, scenario("placement_everything"), 20);
    scripted("members/a_learner_of_an_idle_region_restarts_and_may_vote");
}

/// An append that raft-rs had made wrongly was joined to the one before it, which hid that: the follower acknowledged
/// entries that it did not have.
#[test]
fn what_is_kept_back_is_never_joined_to_a_broken_append() {
    passes(603_284, scenario("splits_members_images_unreliable_crashes"), 20);
    tested("raftstore/src/peer/deferred.rs", "a_broken_append_is_dropped_and_not_joined");
}

/// The wall clock of a machine was set back by as much as it had been stopped, while it was, and nothing showed that.
#[test]
fn nobody_sets_the_clock_of_a_machine_that_is_stopped() {
    passes(9_060, scenario("placement_pauses_drift"), 20);
    tested("sim/src/world/clock.rs", "a_step_of_the_wall_clock_cannot_hide_a_stop");
}

/// An emptied member would vote as who it was, and an acknowledged write would be lost.
#[test]
fn reused_address_does_not_inherit_store_identity() {
    for scenario in STRANGE {
        for seed in 0..4 {
            passes(seed, scenario, 10);
        }
    }
    #[cfg(feature = "failpoints")]
    crate::mutations::assert_found(planted(nokv_engine::failpoint::ADMIT_ANY_CALLER));
}

/// While placement was unavailable, a store supposed its clock to have gone on, and let a transaction commit there. The
/// clock came back behind that, and whoever began next did not see the commit.
#[test]
fn a_commit_is_seen_by_whoever_begins_after_an_outage_of_the_clock() {
    passes(15793, scenario("placement_crashes"), 20);
    tested(
        "server/src/executor/tests/in_memory_locks.rs",
        "while_the_clock_is_unavailable_nothing_commits_ahead_of_it",
    );
}

/// Placement's new leader has a clock that is 12 s ahead, and a store that had failed to reach it refused its
/// timestamps without asking again.
#[test]
fn a_store_asks_the_oracle_again_before_it_refuses_a_timestamp() {
    passes(4068, scenario("locks_placement_crashes"), 20);
    tested(
        "server/src/executor/tests/in_memory_locks.rs",
        "an_unavailable_oracle_is_asked_again_before_a_timestamp_is_refused",
    );
}

/// A standby returned from disks of a time when it was none, and got the mark that its replicator was retrying.
#[test]
fn a_step_that_outlives_its_record_closes_no_region() {
    passes(41045, scenario("operator"), 20);
    tested("nokv/tests/operating/standby_node.rs", "a_mark_that_the_record_does_not_call_for_is_fenced");
}

/// The Go client met a pessimistic lock that named a former primary, and rolled the key back after its commit.
#[test]
fn the_rollback_of_a_key_loses_no_commit() {
    passes(203999, scenario("sites_restore"), 3);
    tested(
        "nokv/tests/operating/commit_order.rs",
        "the_rollback_of_a_key_for_a_stale_lock_leaves_its_transaction_whole",
    );
}

/// A restore removed a deletion while a reader was away, and its feed resolved a timestamp before it said so.
#[test]
fn a_feed_of_transactions_resolves_nothing_that_it_lacks() {
    passes(221484, scenario("operator"), 20);
    tested(
        "client/tests/client/paused_feeds.rs",
        "no_timestamp_is_resolved_between_removed_changes_and_the_event_that_reports_them",
    );
}

/// Every initial copy takes longer than the primary holds its garbage collection.
#[test]
fn a_longer_hold_lets_the_initial_copy_end() {
    passes(42250, scenario("sites_restore"), 3);
}

/// The same for the copy after a range deletion, which the change of the mode waits for.
#[test]
fn a_longer_hold_lets_a_later_copy_end() {
    passes(244478, scenario("sites_semi_sync"), 3);
}

/// Retention deleted a backup on time, while no client had drawn a timestamp for three seconds.
#[test]
fn a_backup_expires_on_an_idle_cluster() {
    passes(241588, scenario("operator"), 20);
}

/// The writer had deleted every key of the prefix that the story restores.
#[test]
fn the_restore_that_is_paused_has_keys() {
    passes(41267, scenario("jobs_damage"), 8);
}

/// The job of a backup whose caller had given up appeared, paused, after the operator had settled all others.
#[test]
fn a_job_that_begins_after_its_caller_has_left_is_settled() {
    passes(41838, scenario("jobs"), 8);
}

/// The primary returned from disks that lacked a split, and the replicator's feed kept the regions of that split.
#[test]
fn a_standby_catches_up_after_old_disks_have_undone_a_split() {
    passes(82006, scenario("operator"), 20);
    tested("nokv/tests/replication/positions.rs", "a_feed_finds_its_regions_after_an_old_disk_has_undone_a_split");
}

/// A lost store without replicas was still a member, so the old disk of the other one had to be declared.
#[test]
fn an_old_disk_is_declared_without_a_store_that_is_lost() {
    passes(102289, scenario("operator"), 20);
}

/// A follower that was slow to apply got the same snapshot with every heartbeat, and kept them all on its disk.
#[test]
fn a_slow_follower_keeps_few_snapshots() {
    passes(281721, scenario("sites_stalled"), 3);
    tested("raftstore/tests/repair.rs", "snapshots_do_not_pile_up_behind_a_stalled_apply_loop");
}

/// After a start from old disks both ends were promoted, one of them in a drill. The model forbade that one to rejoin.
#[test]
fn a_cluster_in_a_drill_may_rejoin_one_that_was_really_promoted() {
    passes(284005, scenario("operator"), 20);
}

/// A paused leader finished a prewrite whose repetition its successor had answered, and set a floor above the commit.
#[test]
fn a_former_leader_sets_no_commit_floor() {
    passes(341080, scenario("coprocessor_pauses"), 20);
    tested("server/src/executor/tests/commit_floors.rs", "a_first_attempt_sets_no_floor_after_its_leadership");
}
