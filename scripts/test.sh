#!/usr/bin/env bash
# Runs Rust tests with the one feature set of the workspace, so that nothing is compiled twice.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

usage() {
  cat <<'END'
Usage: scripts/test.sh [--test NAME | --lib]... [--ignored] [--nocapture] [FILTER]...
  --test NAME  build and run only this test executable (CONTRIBUTING.md lists them)
  --lib        build and run only the unit tests
  --ignored    run the long tests instead of the others
  --nocapture  show the output of the tests
  FILTER       run the tests whose names contain one of these texts
With cargo-nextest, which scripts/install_check_tools.sh installs, tests of all executables run side by side.
END
}

targets=() filters=()
while (($# > 0)); do
  case $1 in
    --test) targets+=("$1" "${2:?--test needs a name}") && shift ;;
    --lib) targets+=("$1") ;;
    -h | --help) usage && exit 0 ;;
    --ignored | --nocapture | [!-]*) filters+=("$1") ;;
    *) echo "test: unknown argument: $1" >&2 && usage >&2 && exit 2 ;;
  esac
  shift
done

# shellcheck source=scripts/setup.sh
source scripts/setup.sh
runner=(test)
if command -v cargo-nextest >/dev/null; then
  # Tests of processes mostly wait.
  runner=(nextest run --config-file scripts/nextest.toml --test-threads "${NEXTEST_TEST_THREADS:-$(($(nproc) + 2))}")
fi
exec scripts/cargo.sh "${runner[@]}" --workspace --all-features --locked --no-fail-fast "${targets[@]:---tests}" -- \
  "${filters[@]}"
