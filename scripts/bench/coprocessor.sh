#!/usr/bin/env bash
# Measures the coprocessor on one node: a filtered SUM against fetching the same rows with KvScan, the node's memory
# during the SUM, and the latency of point gets with and without SUMs. Ends with status 1 if a target is missed.
set -euo pipefail

usage() {
  cat <<'END_OF_USAGE'
Usage: scripts/bench/coprocessor.sh [--rows "N ..."] [--seconds N] [--out DIR]
  --rows "N ..."  sizes of the tables (default: "100000 1000000")
  --seconds N     duration of each measurement of gets (default: 3)
  --out DIR       output directory, new or empty (default: a new one under artifacts/coprocessor)
Environment: NOKV_BIN=FILE measures that binary instead of building one; examples/coprocessor_load must be beside it.
END_OF_USAGE
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
ROWS="100000 1000000" SECONDS_EACH=3 WORKDIR=""
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --rows ROWS --seconds SECONDS_EACH --out WORKDIR -- "$@"
scenario_workdir coprocessor
# No splits: the regions are looked up once, and both ways of reading use one core of the node.
CONFIG="" NODE_COUNT=1 NODE_FLAGS=(--status-addr off --region-max-mib 0 --hot-flow-kib 0)
readonly ROOT ROWS SECONDS_EACH WORKDIR CONFIG NODE_COUNT NODE_FLAGS
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

finish() {
  trap '' INT TERM HUP
  nodes_stop_all
  rm -rf "$WORKDIR"/store-*
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv release)
LOADER=$(build_example release coprocessor_load)
nodes_open
nodes_start_all >/dev/null
for rows in $ROWS; do
  say "loading $rows rows"
  "$LOADER" load "${FIND[@]}" --rows "$rows" 9>&-
done
# After a restart the rows are in table files, as most data is.
nodes_stop_all
nodes_start_all >/dev/null
missed=0
for rows in $ROWS; do
  echo
  "$LOADER" measure "${FIND[@]}" --rows "$rows" --pid "${NODE_PID[store-1]}" --seconds "$SECONDS_EACH" 9>&- |
    tee "$WORKDIR/$rows.txt" || missed=1
done
((missed == 0))
