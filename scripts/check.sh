#!/usr/bin/env bash
# Runs the quick checks, or with --full everything that must hold before a change lands. It rewrites no source file
# (scripts/fix.sh does) and ends with the number of tests that ran. Needs what scripts/setup.sh provides.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# These belong to the user's own cluster.
unset NOKV_CERTS_DIR NOKV_TOKEN_FILE NOKV_USER
source scripts/lib/environment.sh

usage() {
  cat <<'END'
Usage: scripts/check.sh [--full | --long]
Without options: format, tidy rules, the tests of the libraries, the wire and manual suites, some tests of processes,
and seeds of every family of simulator scenarios.
  --full  also all other tests, the linters, TiKV's clients and more seeds, as CI does
  --long  --full, and then scripts/check_long.sh: all fault scenarios, outside test suites and security advisories
Missing tools are installed first (scripts/install_check_tools.sh). A step that still lacks its tool is skipped, and
listed at the end. With cargo-nextest, the time of each test is written to artifacts/test-times.txt.
Environment: NOKV_NO_INSTALL=1 skips that installation. With CI set, a skipped step fails.
END
}

FULL=0 LONG=0
for argument in "$@"; do
  case $argument in
    --full) FULL=1 ;;
    --long) FULL=1 LONG=1 ;;
    -h | --help) usage && exit 0 ;;
    *) echo "check: unknown argument: $argument" >&2 && usage >&2 && exit 2 ;;
  esac
done

# shellcheck source=scripts/setup.sh
source scripts/setup.sh
# shellcheck source=scripts/lib/skip.sh
source scripts/lib/skip.sh
# shellcheck source=scripts/lib/redis.sh
source scripts/lib/redis.sh
# shellcheck source=scripts/lib/npm.sh
source scripts/lib/npm.sh
# shellcheck source=scripts/lib/steps.sh
source scripts/lib/steps.sh
# shellcheck source=scripts/lib/quick_tests.sh
source scripts/lib/quick_tests.sh

readonly SCOPE=(--workspace --all-features --locked) BUILT=$CARGO_TARGET_DIR/debug TIMES=artifacts/test-times.txt
test_log=$(mktemp)
NOKV_SKIPPED=$(mktemp)
export NOKV_SKIPPED

# The last words, also after a failure: what failed, and how many tests ran (by the runner's own summaries).
finish() {
  local status=$?
  stop_background
  printf '\n'
  sed 's/^/check: SKIPPED: /' "$NOKV_SKIPPED"
  if ((status == 0 && FULL == 0)); then
    printf 'check: the quick checks passed in %s s; scripts/check.sh --full runs all checks\n' "$SECONDS"
  elif ((status == 0)) && [[ -s $NOKV_SKIPPED ]]; then
    printf 'check: the other steps passed in %s s\n' "$SECONDS"
  elif ((status == 0)); then
    printf 'check: everything passed in %s s\n' "$SECONDS"
  else
    printf 'check: FAILED at: %s\n' "$(current_step)"
    local free_mib
    free_mib=$(df --output=avail --block-size=M "${CARGO_TARGET_DIR:-.}" | tail -n 1 | tr -dc 0-9)
    ((free_mib > 500)) || printf 'check: the disk is full (%s MiB left in %s); a build from nothing takes 12 GiB\n' \
      "$free_mib" "${CARGO_TARGET_DIR:-.}"
  fi
  awk '/^test result:/ { passed += $4; failed += $6; ignored += $8 }
    /^ *Summary \[/ { for (i = 2; i <= NF; i++) {
      if ($i ~ /^passed/) passed += $(i - 1); if ($i ~ /^failed/) failed += $(i - 1)
      if ($i ~ /^timed/) failed += $(i - 1); if ($i ~ /^skipped/) ignored += $(i - 1) } }
    END { printf "tests: %d passed, %d failed, %d ignored\n", passed, failed, ignored }' "$test_log"
  rm -rf "$test_log" "$NOKV_SKIPPED" "$STEPS"
}
# After a signal without a trap, finish would see the status of the last command that ended.
trap 'exit 130' INT TERM HUP
trap finish EXIT

# The steps that need a tool report its absence.
tools() {
  local level=()
  ((FULL == 1)) || level=(--quick)
  ((LONG == 0)) || level=(--long)
  [[ ${NOKV_NO_INSTALL:-} == 1 ]] || scripts/install_check_tools.sh "${level[@]}" || true
}

shell_scripts() {
  local scripts script
  mapfile -t scripts < <(find scripts .ci -type f \( -name '*.sh' -o -path '.ci/*' \))
  for script in "${scripts[@]}"; do
    bash -n "$script"
  done
  if command -v shellcheck >/dev/null; then
    shellcheck --external-sources "${scripts[@]}"
  else
    skip "shellcheck is not installed"
  fi
}

dependencies() {
  if command -v cargo-deny >/dev/null; then
    cargo-deny --locked check --deny warnings licenses bans sources
  else
    skip "cargo-deny is not installed"
  fi
}

dashboard_types() {
  if command -v npm >/dev/null; then
    npm_install nokv/ui
    nokv/ui/node_modules/.bin/tsc --project nokv/ui
  else
    skip "npm is not installed"
  fi
}

tests_of_the_tools() { python3 -B -m unittest discover --start-directory scripts/tests --pattern '*_test.py'; }

clippy() { CARGO_INCREMENTAL=0 scripts/cargo.sh clippy --quiet --all-targets "${SCOPE[@]}" -- -Dwarnings; }

# Rustdoc needs every library checked. With the variables that `cargo clippy` sets, and the features that the example
# selects, it finds them in the cache.
documentation() {
  RUSTC_WORKSPACE_WRAPPER="$(rustc --print sysroot)/bin/clippy-driver" CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__ \
    CARGO_INCREMENTAL=0 RUSTDOCFLAGS="-D warnings" \
    scripts/cargo.sh doc --no-deps --quiet "${SCOPE[@]}" --lib --example quickstart
}

# The tests and clippy enable all features, among them the failpoints. A release has none of those.
default_features() { CARGO_INCREMENTAL=0 scripts/cargo.sh check --quiet --locked --package nokv; }

# Runs scripts/test.sh, and adds the times of its tests to $TIMES, the slowest first.
tests() {
  local report=artifacts/nextest/check/junit.xml status=0
  rm -f "$report"
  NEXTEST_PROFILE=check CARGO_TERM_COLOR=never scripts/test.sh "$@" 2>&1 | tee -a "$test_log" || status=$?
  if [[ -f $report ]]; then
    sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([^"]*\)".*/\3 \2 \1/p' "$report" >>"$TIMES"
    LC_ALL=C sort --reverse --numeric-sort --output="$TIMES" "$TIMES"
  fi
  return "$status"
}

doc_tests() { scripts/cargo.sh test --doc --quiet "${SCOPE[@]}" 2>&1 | tee -a "$test_log"; }

# Tests that kill, freeze and replace nodes, once more on the code paths that this machine does not take by itself.
fault_tests_the_other_way() {
  local cores=8
  (($(nproc) < 4)) || cores=2
  NOKV_CORES=$cores NEXTEST_PROFILE=check NOKV_RAFT_LOOPS=3 scripts/test.sh --test nokv \
    whole_cluster_process:: placement_process:: identity_process:: operating::failover::
}

# Programs on the clients that TiKV publishes, against the binary that the tests' step has built.
clients_of_tikv() { NOKV_BIN="$BUILT/nokv" scripts/compat.sh; }

# Each fault once; scripts/check_long.sh runs it for ten minutes.
short_history() { NOKV_BIN="$BUILT/nokv" scripts/scenarios/history.sh --seconds 0; }

# The same commands on a gateway and on Redis, and data copied between them.
against_redis() {
  if has_redis_server; then
    python3 -B scripts/redis/differential.py "$BUILT/nokv"
    python3 -B scripts/redis/round_trip.py "$BUILT/nokv"
  else
    skip "redis-server 7.0 is not installed"
  fi
}

# A failing seed prints the command that replays it. The tests of the simulator run the lower seeds of these families.
simulated_seeds() {
  local simulator=(timeout --foreground --verbose 30m nice -n 5 "$BUILT/nokv-sim" --jobs 2)
  "${simulator[@]}" --seeds 0..360
  "${simulator[@]}" --seeds 200..228 --scenarios sites --seconds 3
  "${simulator[@]}" --seeds 200..224 --scenarios jobs --seconds 8
  "${simulator[@]}" --seeds 200..208 --scenario operator
}

build_tests() { scripts/cargo.sh test --no-run --quiet "${SCOPE[@]}" "$@"; }

# A renamed test would otherwise leave the quick checks unnoticed.
quick_filters() { scripts/cargo.sh test --quiet "${SCOPE[@]}" --test nokv -- --list | check_program_filters; }

quick_checks() {
  local libraries
  mapfile -t libraries < <(library_targets)
  start_background step "building the tests" build_tests "${libraries[@]}" --test nokv
  step "tidy rules" scripts/tidy.py
  step "format" cargo fmt --all --check
  await_background
  step "selection of tests" quick_filters
  step "library tests" tests "${libraries[@]}" "${SLOW_LIBRARY_TESTS[@]}"
  step "wire, manual and process tests" tests --test nokv "${QUICK_PROGRAM_TESTS[@]}"
}

compile() {
  step "clippy" clippy
  step "documentation" documentation
  step "default features" default_features
  step "building the tests" build_tests --tests
}

# The quick failures come first. The simulator compiles on one core for minutes, and the clients are built meanwhile.
full_checks() {
  start_background compile
  step "tidy rules" scripts/tidy.py
  step "tests of the tools" tests_of_the_tools
  step "shell scripts" shell_scripts
  step "Python: ruff and mypy" scripts/check_python.sh
  step "JavaScript: tsc" dashboard_types
  step "format" cargo fmt --all --check
  step "who uses whom" scripts/crate_table.py
  step "dependencies" dependencies
  step "building TiKV's clients" nice -n 5 scripts/compat.sh --build-only --workdir "$STEPS/clients"
  await_background
  step "selection of the quick tests" quick_filters
  start_background step "simulated seeds" simulated_seeds
  step "tests" tests
  step "fault tests, other cores" fault_tests_the_other_way
  await_background
  start_background beside_the_history
  step "history under faults" short_history
  step "TiKV's clients" clients_of_tikv
  await_background
}

beside_the_history() {
  step "doc tests" doc_tests
  step "comparison with Redis" against_redis
}

step "tools" tools
rm -f "$TIMES"
if ((FULL == 1)); then full_checks; else quick_checks; fi
((LONG == 0)) || step "long checks" scripts/check_long.sh
