//! The mutation check: mistakes are switched on in the code under test, one at a time, and the seeds are counted until
//! the simulator finds each. A simulator that does not find them would not find real ones either.
//!
//! The mistakes are the failpoints of the crates under test, compiled in by the feature `failpoints` only; their names
//! are in [`failpoint`], or in the crate that has the mistake. Some are seen by scripts of `raftstore` and `percolator`
//! instead; the list stands there.

use std::process::ExitCode;

use nokv_client::failpoints as validation;
use nokv_engine::failpoint;
use nokv_gateway::testing::failpoints as gateway;
use nokv_percolator::read_failpoints as reads;
use nokv_placement::state::job_failpoints as jobs;
use nokv_replication::failpoints as replicator;
use nokv_replication::two_way::failpoints as two_way;
use nokv_server::executor::{
    commit_failpoints as commits, coprocessor_failpoints as coprocessor, range_failpoints as ranges,
};
use nokv_server::problem_failpoints as problems;

/// A mistake to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// Name of its failpoint.
    pub name: &'static str,
    /// The code that it is in, or the scenario that finds it. With `*`, all scenarios of that prefix.
    pub place: &'static str,
    /// Seeds, of all scenarios in turn (of those with placement, if it is there), within which it must be found.
    pub within_seeds: u64,
}

const fn mutation(name: &'static str, place: &'static str, within_seeds: u64) -> Mutation {
    Mutation { name, place, within_seeds }
}

/// All of them.
pub const MUTATIONS: [Mutation; 167] = [
    mutation(failpoint::SEND_BEFORE_SYNC, "raftstore: ready", 40),
    mutation(failpoint::DO_NOT_SYNC, "raftstore: ready", 10),
    mutation(failpoint::BACK_UP_BELOW_SAFE_POINT, "server: backup", 12),
    mutation(failpoint::BACK_UP_THROUGH_LOCKS, "server: backup", 12),
    mutation(failpoint::BACK_UP_WITHOUT_DELETIONS, "server: backup", 12),
    mutation(failpoint::BACK_UP_WITHOUT_HISTORY, "server: backup", 12),
    mutation(nokv_server::maintenance::can_stop::COUNT_FAILED_VOTERS, "zones_aabc", 2),
    mutation(nokv_server::failpoints::LEAD_WITHOUT_PLACEMENT, "broken_link*", 12),
    mutation(failpoint::FORGET_VOTE, "raftstore: ready", 60),
    mutation(failpoint::VOTE_RIGHT_AFTER_RESTART, "raftstore: peer", 500),
    mutation(failpoint::LEASE_TOO_LONG, "raftstore: config", 30),
    mutation(failpoint::TRUST_STOPPED_CLOCK, "raftstore: time", 200),
    mutation(failpoint::KEEP_LEASE_AT_TRANSFER, "transfers*", 200),
    mutation(failpoint::REUSE_READ_CONTEXT, "one_client_unreliable*", 3_000),
    mutation(nokv_raftstore::peer::JOIN_APPENDS_ACROSS_GAPS, "many_clients_unreliable*", 400),
    mutation(failpoint::ANSWER_BEFORE_COMMIT, "raftstore: propose", 10),
    mutation(failpoint::COMPACT_LOG_BEFORE_SYNC, "raftstore: apply", 2_000),
    mutation(failpoint::APPLIED_INDEX_LATER, "raftstore: apply", 30),
    mutation(failpoint::APPLY_BEFORE_INGESTION, "images*", 40),
    mutation(failpoint::KEEP_WRITE_PRESSURE, "disks", 10),
    mutation(failpoint::APPLY_OLD_EPOCH, "raftstore: apply", 600),
    mutation(failpoint::DIGEST_AFTER_BATCH, "raftstore: digests", 12),
    mutation(failpoint::REUSE_PARENTS_PEER_IDS, "splits_members*", 2_000),
    mutation(failpoint::CONF_CHANGE_BEFORE_APPLY, "members*", 2_000),
    mutation(failpoint::REMOVED_LEADER_GOES_ON, "members*", 2_000),
    mutation(failpoint::FORGET_REMOVED_PEERS, "members*", 2_000),
    mutation(failpoint::MERGE_WITHOUT_SOURCE, "merges*", 1_000),
    mutation(failpoint::MERGE_IN_ANY_EPOCH, "merges*", 1_000),
    mutation(failpoint::FORGET_ROLLBACK_MARK, "percolator: effects", 600),
    mutation(failpoint::OVERLOOK_NEWER_COMMITS, "percolator: prewrite", 40),
    mutation(failpoint::FORGET_NEWEST_RECORDS, "percolator: newest records", 200),
    mutation(failpoint::KEEP_CACHED_VERSION_AT_WRITE, "engine: read cache", 10),
    mutation(failpoint::KEEP_GAP_AT_WRITE, "engine: read cache", 10),
    mutation(failpoint::SUMMARIES_MISS_WRITES, "server: feed", 12),
    mutation(failpoint::READ_THROUGH_LOCKS, "percolator: read point", 10),
    mutation(failpoint::OVERLOOK_PRIMARYS_COMMIT, "percolator: status", 60),
    mutation(failpoint::COMMIT_ANY_LOCK, "percolator: commit", 600),
    mutation(failpoint::RELEASE_ALL_HOLDERS, "percolator: shared locks", 12),
    mutation(failpoint::OVERLOOK_OTHER_HOLDERS, "percolator: shared locks", 24),
    mutation(failpoint::ANSWER_UNWRITTEN_PUSH, "percolator: status", 200),
    mutation(failpoint::LOSE_INLINE_VALUE, "percolator: effects", 20),
    mutation(failpoint::LOSE_OVERLAPPED_ROLLBACK, "percolator: effects", 200),
    mutation(failpoint::GC_VISIBLE_RECORDS, "percolator: garbage", 2_000),
    mutation(failpoint::READ_BELOW_SAFE_POINT, "server: executor", 2_000),
    mutation(nokv_server::executor::OVERLOOK_IDLE_LOCKS, "client-go: safe point", 40),
    mutation(failpoint::RELEASE_LATCHES_EARLY, "server: executor", 40),
    mutation(failpoint::FOLLOW_FAILED_WRITES, "server: hot keys", 40),
    mutation(failpoint::ANSWER_BEFORE_PENDING_WRITES, "server: hot keys", 16),
    mutation(failpoint::HAND_OVER_OLD_VALUE, "server: hot keys", 8),
    mutation(failpoint::COMMIT_BLIND_WRITES_IN_ANY_ORDER, "server: hot keys", 8),
    mutation(failpoint::REPEAT_BLIND_WRITES, "server: hot keys", 400),
    mutation(failpoint::READ_REPLICA_AS_IT_IS, "server: executor", 200),
    mutation(failpoint::READS_KEEP_MAX_TS, "percolator: in-memory locks", 2_000),
    mutation(failpoint::FORGET_FORMER_LEADERS_LOCKS, "server: lock waits", 200),
    mutation(failpoint::WAKE_NO_WAITER, "server: lock waits", 20),
    mutation(failpoint::OVERLOOK_DEADLOCKS, "server: lock waits", 200),
    mutation(failpoint::HIDE_IN_MEMORY_LOCKS, "percolator: in-memory locks", 2_000),
    mutation(failpoint::SERVE_FUTURE_READS, "server: cluster clock", 200),
    mutation(failpoint::READ_RESOLVED_BEFORE_APPLY, "server: resolved timestamp", 400),
    mutation(failpoint::RESOLVE_BEFORE_IN_MEMORY_LOCKS, "server: feed", 30),
    mutation(failpoint::FEED_RESOLVES_EARLY, "server: feed", 30),
    mutation(failpoint::FEED_IGNORES_MIN_COMMIT_TS, "server: feed", 30),
    mutation(failpoint::FEED_VIEW_BEFORE_REGISTERING, "server: feed", 30),
    mutation(nokv_client::failpoints::FEED_MERGES_UPDATES, "server: feed", 30),
    mutation(nokv_raftstore::apply::EVICT_OBSERVERS_SILENTLY, "server: feed", 40),
    mutation(commits::IGNORE_KEY_READS, "server: mutate", 40),
    mutation(commits::IGNORE_RANGE_READS, "server: mutate", 40),
    mutation(commits::IGNORE_RANGE_READS, "server: backup", 40),
    mutation(commits::IGNORE_RESOLVED_READS, "server: feed", 40),
    mutation(commits::IGNORE_RESOLVED_READS, "sites_standby", 40),
    mutation(commits::IGNORE_RESOLVED_READS, "sites_semi_sync", 40),
    mutation(commits::IGNORE_NEWEST_READS, "server: single reads", 40),
    mutation(commits::IGNORE_EARLIER_LEADERS, "locks_transfers", 40),
    mutation(commits::INHERIT_ANY_BOUND, "locks_transfers", 40),
    mutation(commits::KEEP_BOUND_AT_SECONDARY, "server: mutate", 40),
    mutation(commits::CUT_PAGE_AT_LOCK, "server: Go scans", 400),
    mutation(nokv_server::failpoints::NAME_UNKNOWN_LEADER, "server: placement", 200),
    mutation(reads::NEWEST_PASSES_PRIMARY_LOCK, "percolator: read point", 40),
    mutation(reads::NEWEST_PASSES_IN_MEMORY_LOCKS, "percolator: in-memory locks", 40),
    mutation(ranges::DELETE_RANGE_UNORDERED, "server: range deletion", 40),
    mutation(ranges::DELETE_UNRESOLVED_PRIMARIES, "server: range deletion", 40),
    mutation(coprocessor::IGNORE_LOCKS, "server: coprocessor", 6),
    mutation(coprocessor::CLIP_TO_ANY_EPOCH, "server: coprocessor", 6),
    mutation(coprocessor::KEEP_MAX_TS, "server: coprocessor", 30),
    mutation(coprocessor::IGNORE_SAFE_POINT, "server: coprocessor", 30),
    mutation(failpoint::FORGET_TIMESTAMP_BOUND, "placement: clock", 200),
    mutation(failpoint::BEGIN_AT_NEW_LEADERS_CLOCK, "server: placement", 200),
    mutation(failpoint::RAISE_BOUND_BEFORE_DURABLE, "server: placement", 400),
    mutation(failpoint::GRANT_TIMESTAMPS_UNASKED, "server: placement", 400),
    mutation(failpoint::OVERLOOK_MEMBERS_LABELS, "placement: members", 50),
    mutation(failpoint::MOVE_THROUGH_EXTRA_VOTER, "moves*", 40),
    mutation(failpoint::PROMOTE_EMPTY_LEARNER, "moves*", 40),
    mutation(failpoint::STAY_IN_JOINT_STATE, "moves*", 40),
    mutation(failpoint::WAIT_FOR_UNREACHABLE_LEARNER, "moves*", 40),
    mutation(failpoint::KEEP_THREE_MEMBERS, "placement: members", 50),
    mutation(failpoint::KEEP_SETTINGS_IN_MEMORY, "placement: settings", 50),
    mutation(failpoint::KEEP_EVENTS_IN_MEMORY, "placement: settings", 50),
    mutation(failpoint::ADMIT_ANY_CALLER, "server: belonging", 200),
    mutation(failpoint::COMMIT_TS_BEFORE_PREWRITE, "client: two_phase", 40),
    mutation(failpoint::CALL_UNKNOWN_COMMITS_FAILED, "client: commit", 200),
    mutation(failpoint::GAP_OVER_LIVE_ROWS, "client: scan", 50),
    mutation(validation::SKIP_RANGE_VALIDATION, "client: validate", 50),
    mutation(validation::VALIDATE_WITHOUT_TIMESTAMP, "client: validate", 50),
    mutation(validation::VALIDATE_ONCE, "client: validate", 50),
    mutation(two_way::IGNORE_VECTORS, "sites_two_way", 60),
    mutation(two_way::REMOVE_UNSEEN_TOMBSTONES, "sites_two_way", 30),
    mutation(two_way::ECHO, "sites_two_way", 6),
    mutation(two_way::BEGIN_AFTER_READING, "sites_two_way", 200),
    mutation(two_way::STORE_POSITION_EARLY, "sites_two_way", 400),
    mutation(gateway::FLUSH_AFTER_REPLY, "gateway: flush", 40),
    mutation(gateway::FLUSH_PAGE_BY_PAGE, "gateway: flush", 40),
    mutation(gateway::FORGET_UNCHANGED_CLAIMS, "gateway: indexes", 40),
    mutation(gateway::TRUST_EXPIRED_ENTRIES, "gateway: indexes", 40),
    mutation(gateway::FILL_WITH_SHARD_NUMBERS, "gateway: sharded buckets", 16),
    mutation(gateway::LINDEX_WITHOUT_SNAPSHOT, "gateway: lists", 40),
    mutation(gateway::READ_AT_LAST_TIMESTAMP, "gateway: snapshot reads", 16),
    mutation(gateway::TAKE_LOCKED_FOR_MISSING, "gateway: snapshot reads", 16),
    mutation(gateway::SHARE_ANY_REPLY, "gateway: snapshot reads", 16),
    mutation(failpoint::TRUST_STALE_PRIMARY, "client-go: status", 500),
    mutation(failpoint::IGNORE_KEYLESS_ROLLBACK, "client-go: rollback", 20),
    mutation(failpoint::BOUND_FROM_CHECKED_KEYS, "client-go: prewrite", 200),
    mutation(failpoint::LOCKING_READS_KEEP_MAX_TS, "client-go: lock", 20),
    mutation(replicator::RESOLVE_BEFORE_APPLY, "sites_standby", 200),
    mutation(replicator::IGNORE_RANGE_EVENTS, "sites_standby", 40),
    mutation(failpoint::STANDBY_ACCEPTS_WRITES, "sites_standby", 40),
    mutation(failpoint::STANDBY_READS_ABOVE_RESOLVED, "sites_standby", 40),
    mutation(replicator::SWITCH_WITHOUT_CATCHING_UP, "sites_switchover", 60),
    mutation(failpoint::STANDBY_ACCEPTS_OLD_TRANSACTIONS, "sites_promotion", 1_000),
    mutation(failpoint::STANDBY_SKIPS_TRIM, "sites_promotion", 40),
    mutation(failpoint::STANDBY_FORGETS_HIGHEST_TS, "sites_promotion", 40),
    mutation(failpoint::STANDBY_ACCEPTS_OLD_EPOCH, "sites_promotion", 200),
    mutation(failpoint::ACKNOWLEDGE_UNCONFIRMED, "sites_semi_sync", 40),
    mutation(failpoint::ANSWER_UNCONFIRMED, "sites_semi_sync", 40),
    mutation(jobs::KEEP_HOLDS_OF_ENDED_JOBS, "jobs", 20),
    mutation(jobs::HIDE_UNFINISHED_RESTORE, "jobs_damage", 11),
    mutation(jobs::HIDE_UNRESTORABLE_BACKUPS, "jobs_damage", 11),
    mutation(problems::HIDE_UNAVAILABLE_REGIONS, "jobs_damage", 11),
    mutation(problems::HIDE_STUCK_GARBAGE, "jobs_damage", 11),
    mutation(problems::HIDE_INCOMPLETE_STANDBY, "sites_stalled", 6),
    mutation(problems::KEEP_SOLVED_PROBLEMS, "jobs_damage", 11),
    mutation(replicator::SKIP_METADATA, "operator", 500),
    mutation(replicator::SKIP_RIGHTS_CHECK, "operator", 500),
    mutation(replicator::OVERWRITE_ANY_CLUSTER, "operator", 500),
    mutation(replicator::IGNORE_RAW_KEYS, "operator", 500),
    mutation(replicator::FOLLOW_ANY_HISTORY, "operator", 500),
    mutation(replicator::OUTLAST_STANDBY_HISTORY, "operator", 500),
    mutation(replicator::REJOIN_AFTER_DRILL, "operator", 500),
    mutation(replicator::SKIP_FENCE, "operator", 500),
    mutation(nokv_placement::state::RECOVERED_STANDBY_IS_COMPLETE, "operator", 500),
    mutation(two_way::IGNORE_HISTORIES, "operator", 500),
    mutation(two_way::REVIVE_DELETED_KEYS, "operator", 500),
    mutation(nokv_server::backup::LOG_WITHOUT_METADATA, "operator", 500),
    mutation(nokv_server::backup::REPORT_BEFORE_UPLOAD, "operator", 500),
    mutation(nokv_server::backup::INCREMENT_WITHOUT_RAW_KEYS, "server: backup", 12),
    mutation(nokv_backup::failpoints::IGNORE_OWNER, "operator", 500),
    mutation(nokv_backup::failpoints::CONTINUE_ENDED_HISTORY, "operator", 500),
    mutation(nokv_backup::failpoints::PREFER_LONGEST_SEGMENT, "operator", 500),
    mutation(nokv_backup::failpoints::TRUST_MANIFESTS, "operator", 500),
    mutation(nokv_backup::failpoints::TRUST_CONTENT, "operator", 500),
    mutation(nokv_server::restore::failpoints::CLEAR_BEFORE_CHECKING, "operator", 500),
    mutation(nokv_server::restore::failpoints::MIX_HISTORIES, "operator", 500),
    mutation(nokv_client::failpoints::KEEP_IDS_ACROSS_HISTORIES, "operator", 500),
    mutation(nokv_client::failpoints::FEED_IGNORES_HISTORY, "operator", 500),
    mutation(nokv_server::failpoints::SERVE_BEFORE_RECEIPT, "operator", 500),
    mutation(nokv_server::failpoints::READ_WHILE_FENCED, "operator", 500),
    mutation(nokv_server::failpoints::KEEP_OLD_MARKS, "operator", 1_500),
    mutation(nokv_server::failpoints::COMMIT_ACROSS_LOSS, "operator", 500),
];

/// Without the feature there is nothing to switch on.
#[cfg(not(feature = "failpoints"))]
pub fn print_table(_only: Option<&str>, _seconds: u64) -> ExitCode {
    eprintln!("the mistakes are not compiled in: scripts/sim.sh --mutations");
    ExitCode::from(2)
}

/// Switches on each mistake (or those whose name contains `only`, or whose place it is), searches for it, and prints
/// the number of seeds.
#[cfg(feature = "failpoints")]
pub fn print_table(only: Option<&str>, seconds: u64) -> ExitCode {
    let is_chosen = |mutation: &&Mutation| only.is_none_or(|it| mutation.name.contains(it) || mutation.place == it);
    let chosen: Vec<_> = MUTATIONS.iter().filter(is_chosen).collect();
    if chosen.is_empty() {
        eprintln!("--only matches no planted bug; give a part of a name, or a whole place, from sim/src/mutations.rs");
        return ExitCode::from(2);
    }
    println!("{:<46} {:<24} {:>6} {:>7}  found by", "mistake", "place", "seeds", "within");
    let mut missed = 0;
    for mutation in chosen {
        let Mutation { name, place, within_seeds } = mutation;
        match find(mutation, seconds) {
            Some((seeds, by)) => println!("{name:<46} {place:<24} {seeds:>6} {within_seeds:>7}  {by}"),
            None => {
                missed += 1;
                println!("{name:<46} {place:<24} {:>6} {within_seeds:>7}  NOT FOUND", "-");
            }
        }
    }
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Searches for a seed that fails with the planted bug. Returns that seed plus one, and the violated rule.
#[cfg(feature = "failpoints")]
pub fn find(mutation: &Mutation, seconds: u64) -> Option<(u64, String)> {
    use crate::run::{RunOptions, run};
    use crate::scenario::{GO_CLIENTS, LOCKING, STRANGE, Scenario, WITH_PLACEMENT};
    use crate::trace::Sink;

    failpoint::set(Some(mutation.name));
    let name = format!("{} ({}, {seconds} s)", mutation.name, mutation.place);
    let found = crate::search::search(&name, 0..mutation.within_seeds, |seed| {
        let scenario = match mutation.place {
            "server: placement" => Scenario::of(&WITH_PLACEMENT, seed),
            "placement: members" => Scenario::of(&crate::zones::scenarios(), seed),
            "placement: settings" => Scenario::of(&crate::settings::scenarios(), seed),
            "raftstore: digests" => Scenario::of(&crate::replica_checks::scenarios(), seed),
            "server: backup" => Scenario::of(&crate::backups::scenarios(), seed),
            "server: lock waits" => Scenario::of(&LOCKING, seed),
            "percolator: shared locks" => Scenario::of(&crate::scenario::SHARED_LOCKS, seed),
            "server: feed" => Scenario::of(&crate::scenario::FEEDS, seed),
            "server: coprocessor" => Scenario::of(&crate::coprocessor::COPROCESSOR, seed),
            "server: hot keys" => Scenario::of(&crate::hot_keys::HOT_KEYS, seed),
            "server: belonging" => Scenario::of(&STRANGE, seed),
            "client: validate" | "client: scan" => Scenario::of(&crate::isolation::SERIALIZABLE, seed),
            place if place.starts_with("gateway") => Scenario::of(&crate::gateways::GATEWAYS, seed),
            place if place.starts_with("client-go") => Scenario::of(&GO_CLIENTS, seed),
            place if place.ends_with('*') => {
                let has_prefix = |it: &Scenario| it.name.starts_with(place.trim_end_matches('*'));
                Scenario::of(&Vec::from_iter(Scenario::all().filter(has_prefix)), seed)
            }
            place => Scenario::named(place).unwrap_or_else(|| Scenario::of_seed(seed)),
        };
        // Longer faults would only follow the end of the story.
        let seconds = if scenario.has_sites() { seconds.min(crate::sites::SECONDS) } else { seconds };
        let report = run(&RunOptions { seed, scenario, seconds, sink: Sink::Hash });
        let violation = report.violation?;
        let text: String = violation.lines().next().unwrap_or_default().chars().take(110).collect();
        Some(format!("{}: {text}", report.scenario))
    });
    failpoint::set(None);
    found.map(|(seed, rule)| (seed + 1, rule))
}
