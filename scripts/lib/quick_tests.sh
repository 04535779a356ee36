# The tests that scripts/check.sh runs without --full, as arguments of scripts/test.sh.
# shellcheck shell=bash disable=SC2034

# Prints the unit tests and the test executables of the libraries. Those of the simulator are left out, because they
# need its optimised library; its unit tests run every family of scenarios.
library_targets() {
  cargo metadata --locked --no-deps --format-version 1 | python3 -c 'import json, sys
packages = [it for it in json.load(sys.stdin)["packages"] if it["name"] not in ("nokv", "nokv-sim")]
tests = [target["name"] for it in packages for target in it["targets"] if target["kind"] == ["test"]]
print("--lib", *(f"--test\n{name}" for name in tests), sep="\n")'
}

# Each of these takes ten seconds of a core or more.
SLOW_LIBRARY_TESTS=(
  --skip cuts::what_was_acknowledged_is_there_whenever_the_power_was_cut
  --skip of_buffered_commits_the_first_are_there
  --skip simulation::a_small_cluster_comes_to_balance_and_rests
  --skip simulation::another_seed_does_as_well
  --skip floor_tests::every_wrong_read_is_refused_and_recent_right_ones_are_not
  --skip a_damaged_directory_has_all_commits_or_is_refused
)

# Of the test executable `nokv`.
QUICK_PROGRAM_TESTS=(
  whole_cluster_process::placement_outlives_the_node_with_which_it_began
  whole_cluster_process::one_address_is_enough_for_every_command
  serve_process::a_store_alone_serves_says_so_and_stops_on_a_signal
  old_directories::a_directory_of_release_0_4_keeps_its_data_jobs_and_history_across_the_upgrade
  operating::failover::new_replicas_take_over_from_a_frozen_node
  operating::gateway::transactions_take_effect_as_one_unless_a_watched_key_changes
  gateway::http::a_transaction_does_one_thing_or_the_other_and_reads_what_it_wrote
  restore::real_backups::an_encrypted_backup_needs_its_key_and_raw_keys_keep_their_expiry
  replication::streaming::a_standby_holds_garbage_collection_and_is_copied_again_when_it_is_behind
  secure::cluster::a_cluster_with_certificates_serves_whom_they_name
  permissions::keys::tikvs_clients_hear_a_refusal_in_the_answer
  manual::
  wire::
)

# Reads the list of an executable's tests, and fails if one of the filters above selects none of them.
check_program_filters() {
  local listed filter
  listed=$(cat)
  for filter in "${QUICK_PROGRAM_TESTS[@]}"; do
    [[ $listed == *"$filter"* ]] || { echo "no test matches $filter; update ${BASH_SOURCE[0]}" >&2 && return 1; }
  done
}
