//! The index lists every page, and each guarantee has a test that exists: `file::name`, a script, or a scenario
//! of the simulator. So do the functions that the design pages name.

use super::{Names, assert_same, files_below, page, pages, repository};

/// The tests of each guarantee, by the name that the guarantee has in bold in `docs/guarantees.md`.
/// Run a scenario with `scripts/sim.sh --scenario NAME --seeds 0..100`.
const GUARANTEE_TESTS: &[(&str, &str)] = &[
    ("Durability", "scenario everything_changes"),
    ("Durability", "engine/tests/power/separate_log.rs::the_log_reaches_from_the_data_to_what_was_acknowledged"),
    ("Failover", "sim/tests/zones.rs::writes_go_on_without_any_zone_or_minority"),
    (
        "Full disks",
        "nokv/tests/serve_process.rs::a_full_disk_ends_the_store_at_once_and_costs_nothing_that_was_acknowledged",
    ),
    ("Embedded stores", "embedded/tests/power/main.rs::of_synced_commits_nothing_is_lost"),
    ("Atomic transactions", "scenario everything_changes"),
    ("Atomic transactions", "scenario go_clients_everything"),
    ("Serializable transactions", "sim/tests/isolation.rs::serializable_transactions_have_no_anomaly"),
    ("Serializable transactions", "embedded/src/isolation_tests.rs::serializable_transactions_have_no_anomaly"),
    ("Gateways", "scenario gateways_everything"),
    ("Mutate", "nokv/tests/availability/mutate.rs::mutate_loses_nothing_in_the_cluster_or_its_copies"),
    (
        "Idempotent requests",
        "nokv/tests/gateway/killed.rs::what_is_repeated_under_its_key_counts_once_whoever_is_killed",
    ),
    ("Linearizable reads", "scenario pauses_partitions_drift"),
    ("Raw writes", "client/tests/client/raw_keys.rs::a_raw_write_takes_effect_at_most_once"),
    ("Repeatable reads", "scenario everything_changes"),
    ("Named snapshots", "nokv/tests/operating/safe_point.rs::programs_keep_a_moment_under_a_name"),
    ("Timestamps", "scenario placement_everything"),
    ("Timestamps", "nokv/tests/tso_process.rs::kill_9_and_restart_never_goes_back"),
    ("Delivery", "sim/tests/feeds.rs::feeds_and_log_backups_show_every_commit"),
    ("Resumption", "nokv/tests/operating/changes.rs::a_named_feed_resumes_after_garbage_collection_and_a_restart"),
    (
        "Invalidation",
        "nokv/tests/replication/positions.rs::a_feed_outlives_a_restart_and_is_told_of_an_old_disk_and_a_salvage",
    ),
    ("Backups", "sim/tests/backups.rs::every_backup_equals_a_read_at_its_timestamp"),
    (
        "Log backups",
        "nokv/tests/operating/log_backup.rs::the_log_has_every_commit_across_a_kill_and_garbage_collection",
    ),
    ("Restores", "sim/tests/restores.rs::a_restore_under_faults_equals_the_backup"),
    (
        "Incomplete backups",
        "nokv/tests/restore/made_backups.rs::a_point_in_time_is_restored_only_where_the_log_is_complete",
    ),
    ("Incomplete backups", "nokv/tests/restore/made_backups.rs::a_damaged_file_is_named_and_nothing_becomes_readable"),
    ("Standby reads", "scenario sites_standby"),
    ("Switchover", "scenario sites_switchover"),
    ("Promotion", "scenario sites_promotion"),
    ("Semi-synchronous mode", "scenario sites_semi_sync"),
    ("Two-way spaces", "scenario sites_two_way"),
    ("Permissions", "nokv/tests/permissions/keys.rs::a_user_touches_its_own_keys_and_no_others"),
    ("Permissions", "nokv/tests/permissions/every_call.rs::no_call_changes_keys_without_a_grant_for_them"),
    ("Revocation", "nokv/tests/permissions/keys.rs::what_is_taken_away_ends_on_connections_that_are_open"),
    ("Revocation", "nokv/tests/secure/endings.rs::whose_certificate_is_revoked_is_disconnected_and_stays_out"),
    ("Lost files", "nokv/tests/damage/permissions.rs::permissions_stay_on_without_a_table_and_with_an_older_one"),
    ("Lost files", "nokv/tests/damage/salvage.rs::access_control_stays_enabled_when_every_copy_of_the_users_is_lost"),
    ("Rolling upgrades", "scripts/scenarios/upgrade.sh"),
    (
        "Formats",
        "nokv/tests/old_directories.rs::a_directory_of_release_0_2_keeps_its_format_until_the_upgrade_is_finished",
    ),
    ("Formats", "nokv/tests/old_directories.rs::a_directory_of_format_1_opens_whole_and_goes_on"),
    ("Formats", "nokv/tests/old_directories.rs::directories_of_formats_2_and_3_open_whole_and_go_on"),
    ("Formats", "nokv/tests/restore/released.rs::the_location_of_release_0_3_is_restored_and_adopted"),
    ("Damaged files", "nokv/tests/damage/suite.rs::a_damaged_directory_has_all_writes_or_is_refused"),
    ("Damaged files", "embedded/tests/damage/store.rs::a_damaged_directory_has_all_commits_or_is_refused"),
    ("Salvage", "embedded/tests/damage/salvage.rs::only_reported_keys_differ_and_no_value_is_invented"),
    ("Consistency checks", "nokv/tests/availability/consistency.rs::a_changed_byte_is_detected_reported_and_replaced"),
    ("Recovery", "sim/tests/recoveries.rs::regions_are_recovered_with_all_that_their_survivors_held"),
];

#[test]
fn every_page_is_in_the_index() {
    let (index, pages) = (page("README.md"), pages());
    let names = pages.iter().filter_map(|(name, _)| name.strip_prefix("docs/"));
    let missing: Vec<&str> =
        names.filter(|name| *name != "README.md" && !index.contains(&format!("]({name})"))).collect();
    assert!(missing.is_empty(), "docs/README.md lacks {missing:?}");
}

/// True if a text has a test function of this name, or a module of tests.
fn has_test(text: &str, name: &str) -> bool {
    let (function, module) = (format!("fn {name}("), format!("mod {name} {{"));
    let mut previous = "";
    for line in text.lines().map(str::trim_start) {
        let is_test = previous == "#[test]" || previous.starts_with("#[tokio::test");
        if (is_test && line.contains(&function)) || line == module {
            return true;
        }
        previous = line;
    }
    false
}

fn exists(reference: &str) -> bool {
    if let Some(name) = reference.strip_prefix("scenario ") {
        let quoted = format!("\"{name}\"");
        return files_below("sim/src", ".rs").iter().any(|(_, text)| text.contains(&quoted));
    }
    match reference.split_once("::") {
        Some((file, name)) => std::fs::read_to_string(repository().join(file)).is_ok_and(|text| has_test(&text, name)),
        None => reference.ends_with(".sh") && repository().join(reference).is_file(),
    }
}

#[test]
fn every_guarantee_has_a_test_that_exists() {
    let page = page("guarantees.md");
    let names = page.lines().filter_map(|line| line.strip_prefix("- **")?.split_once(".**"));
    let documented: Names = names.map(|(name, _)| name.to_owned()).collect();
    let tested: Names = GUARANTEE_TESTS.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_same("guarantees.md", &documented, &tested);
    let missing: Vec<_> = GUARANTEE_TESTS.iter().filter(|(_, test)| !exists(test)).collect();
    assert!(missing.is_empty(), "these tests of guarantees do not exist: {missing:?}");
}

#[test]
fn a_missing_test_is_found() {
    assert!(exists("nokv/tests/manual/references.rs::a_missing_test_is_found"));
    for wrong in ["", "scenario no_such", "no/such.sh", "no/such.rs::a", "nokv/tests/manual.rs::page"] {
        assert!(!exists(wrong), "{wrong}");
    }
}

/// Those of a page's `file.rs::function` that no source has. A path may leave out `src/` and its first folders.
fn missing_functions<'a>(page: &'a str, sources: &[(String, String)]) -> Vec<&'a str> {
    let short = |path: &str| format!("/{path}").replace("/src/", "/");
    let is_missing = |code: &&str| {
        let Some((file, name)) = code.split_once(".rs::") else { return false };
        let (file, begins) = (short(file) + ".rs", ["(", "<"].map(|next| format!("fn {name}{next}")));
        !sources.iter().any(|(path, text)| short(path).ends_with(&file) && begins.iter().any(|it| text.contains(it)))
    };
    page.lines().flat_map(|line| line.split('`').skip(1).step_by(2)).filter(is_missing).collect()
}

#[test]
fn every_function_in_the_design_pages_exists() {
    let folders = std::fs::read_dir(repository()).unwrap().map(Result::unwrap);
    let crates = folders.filter(|folder| folder.path().join("Cargo.toml").is_file());
    let sources: Vec<_> = crates.flat_map(|it| files_below(it.file_name().to_str().unwrap(), ".rs")).collect();
    for (name, text) in files_below("docs/design", ".md") {
        assert_eq!(missing_functions(&text, &sources), [""; 0], "{name}");
    }
    let page = "`manual/references.rs::exists`, `manual/references.rs::exist`, `ferences.rs::exists`";
    assert_eq!(missing_functions(page, &sources), ["manual/references.rs::exist", "ferences.rs::exists"]);
}
