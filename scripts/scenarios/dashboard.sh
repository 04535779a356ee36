#!/usr/bin/env bash
# Tests the dashboard in Chromium, against real nodes: three without access control, one with access control and
# redacted keys, and one with many regions. The tests are in nokv/ui/tests. Leaves screenshots of every page.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/dashboard.sh [--only NAME] [--regions N] [--workdir DIR] [--release]
  --only NAME     run one of open_cluster, secure_cluster and many_regions (default: all)
  --regions N     number of regions for many_regions (default: 10000)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/dashboard)
  --release       build with full optimisation (default: the test profile)
Needs node, npm and chromium on PATH.
Environment: NOKV_BIN=FILE tests that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
ONLY="" REGIONS=10000 WORKDIR="" PROFILE=dev CONFIG=""
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --only ONLY --regions REGIONS --workdir WORKDIR --release PROFILE=release -- "$@"
[[ $ONLY =~ ^(|open_cluster|secure_cluster|many_regions)$ ]] || scenario_refuse "unknown test: $ONLY"
[[ $REGIONS =~ ^[1-9][0-9]+$ ]] || scenario_refuse "--regions takes a number from 10"
scenario_workdir dashboard
readonly OUTPUT=$WORKDIR
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/certs.sh
source "$ROOT/scripts/lib/certs.sh"
# shellcheck source=scripts/lib/npm.sh
source "$ROOT/scripts/lib/npm.sh"

# run_tests NAME: starts a cluster for nokv/ui/tests/NAME.js, runs that file and stops the cluster.
run_tests() (
  local scheme=http
  WORKDIR=$OUTPUT/$1 NODE_COUNT=1
  mkdir -p "$WORKDIR/backups"
  # Regions are neither merged nor split for their load, and nearly every write counts as slow.
  NODE_FLAGS=(--min-free-percent 0 --region-min-mib 0 --hot-flow-kib 0 --slow-request-ms 1)
  NODE_FLAGS+=(--backup-location "file://$WORKDIR/backups")
  case $1 in
    open_cluster) NODE_COUNT=3 ;;
    secure_cluster)
      certs_make "$NOKV" "$WORKDIR" root
      scheme=https NODE_FLAGS+=(--tls-client-auth optional --redact-keys on)
      ;;
  esac
  trap 'nodes_stop_all && rm -rf "$WORKDIR"/store-*' EXIT
  trap 'exit 130' INT TERM HUP
  nodes_open
  nodes_start_all >/dev/null
  ADDRESS=${NODE_LISTENS[store-1]%% *} DASHBOARD=$scheme://${NODE_LISTENS[store-1]##* } \
    STORE_3_PID=${NODE_PID[store-3]:-} node --test-reporter spec "$ROOT/nokv/ui/tests/$1.js" 9>&-
  panics_check
)

NOKV=$(build_nokv "$PROFILE")
export NOKV_BIN=$NOKV REGIONS SCREENSHOTS=$OUTPUT/screenshots
npm_install "$ROOT/nokv/ui"
for name in ${ONLY:-open_cluster secure_cluster many_regions}; do
  say "$name"
  run_tests "$name"
done
say "passed; logs and screenshots: $OUTPUT"
