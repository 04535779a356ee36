#!/usr/bin/env bash
# Runs Rust tests with the one feature set of the workspace, so that nothing is compiled twice.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# These belong to the user's own cluster.
unset NOKV_CERTS_DIR NOKV_TOKEN_FILE NOKV_USER
source scripts/lib/environment.sh

usage() {
  cat <<'END'
Usage: scripts/test.sh [--test NAME | --lib]... [--ignored] [--nocapture] [--skip TEXT]... [FILTER]...
  --test NAME  build and run only this test executable (CONTRIBUTING.md lists them)
  --lib        build and run only the unit tests
  --ignored    run the long tests instead of the others
  --nocapture  show the output of the tests
  --skip TEXT  leave out the tests whose names contain this text
  FILTER       run the tests whose names contain one of these texts
With cargo-nextest, which scripts/install_check_tools.sh installs, tests of all executables run side by side.
Environment: NEXTEST_PROFILE=check ends a test after ten minutes, as scripts/check.sh does.
END
}

targets=() filters=() shown=()
while (($# > 0)); do
  case $1 in
    --test) targets+=("$1" "${2:?--test needs a name}") && shift ;;
    --skip) filters+=("$1" "${2:?--skip needs a text}") && shift ;;
    --lib) targets+=("$1") ;;
    -h | --help) usage && exit 0 ;;
    --nocapture) shown=("$1") ;;
    --ignored | [!-]*) filters+=("$1") ;;
    *) echo "test: unknown argument: $1" >&2 && usage >&2 && exit 2 ;;
  esac
  shift
done

if [[ " ${filters[*]} " == *" --ignored "* ]]; then
  # Ignored, but no long tests: the child processes of other tests, and one that rewrites files in the repository.
  [[ ${filters[*]} == *write_samples* ]] || filters+=(--skip write_samples)
  filters+=(--skip rocks::child::run --skip commit_until_killed --skip one_listens_alone)
fi

# shellcheck source=scripts/setup.sh
source scripts/setup.sh
runner=(test) selection=(--workspace --all-features --locked --no-fail-fast "${targets[@]:---tests}" -- "${filters[@]}")
if command -v cargo-nextest >/dev/null; then
  # Tests of processes mostly wait.
  runner=(nextest run --config-file scripts/nextest.toml --test-threads "${NEXTEST_TEST_THREADS:-$(($(nproc) + 3))}")
  runner+=("${shown[@]/--nocapture/--no-capture}")
else
  [[ ${NEXTEST_PROFILE:-} != check ]] ||
    runner+=(--config "target.'cfg(all())'.runner = ['scripts/lib/end_hung_tests.sh', '600']")
  if ((${#filters[@]} > 0)); then
    # Unlike nextest, cargo succeeds if no test runs.
    listed=$(scripts/cargo.sh test "${selection[@]}" --list)
    [[ $listed == *": test"* ]] || { echo "test: no test matches the filter" >&2 && exit 4; }
  fi
  selection+=("${shown[@]}")
fi
exec scripts/cargo.sh "${runner[@]}" "${selection[@]}"
