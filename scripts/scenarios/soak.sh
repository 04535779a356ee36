#!/usr/bin/env bash
# Runs three nodes with a memory limit under mixed load, a log backup and a feed, kills one for a time, and restores
# the result. lib/soak.py has the checks.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/soak.sh [OPTION...]
  --mib N           data on each node; the run needs about 8 times as much disk space (default: 5120)
  --regions N       number of regions (default: 2000)
  --seconds N       duration of the load, at least 30 (default: 2700)
  --down-seconds N  time for which one node is down, at most 40 % of --seconds (default: 600)
  --rate N          overwrites of 1 KiB in a second, at most (default: 1000)
  --limit-mib N     memory limit of each node (default: 1024)
  --workdir DIR     working directory, new or empty (default: a new one under artifacts/soak)
Environment: NOKV_BIN=FILE runs that binary instead of building a release.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" MIB=5120 REGIONS=2000 DURATION=2700 DOWN=600 RATE=1000 LIMIT=1024
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --mib MIB --regions REGIONS --seconds DURATION --down-seconds DOWN --rate RATE --limit-mib LIMIT \
  --workdir WORKDIR -- "$@"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"

scenario_workdir soak
NOKV_BIN=$(build_nokv release)
export NOKV_BIN
panics_watch "$WORKDIR"
python3 -B "$ROOT/scripts/lib/soak.py" --mib "$MIB" --regions "$REGIONS" --seconds "$DURATION" --down-seconds "$DOWN" \
  --rate "$RATE" --limit-mib "$LIMIT" --workdir "$WORKDIR" &
trap 'kill $! 2>/dev/null || true; wait' EXIT
status=0
wait $! || status=$?
trap - EXIT
panics_check
exit "$status"
