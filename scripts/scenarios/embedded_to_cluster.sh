#!/usr/bin/env bash
# Shows that a directory grows into a cluster: a program fills one without a server, a node takes it over, two more
# join, the replicas come to be alike, and then the first node is gone for good. All keys are read at each step.
# Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/embedded_to_cluster.sh [--keys N] [--workdir DIR] [--release]
  --keys N        number of keys to write (default: 100000, the limit of one scan)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/embedded)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
KEYS=100000 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --keys KEYS --workdir WORKDIR --release PROFILE=release -- "$@"
if [[ ! $KEYS =~ ^[1-9][0-9]*$ ]] || ((KEYS > 100000)); then
  scenario_refuse "--keys must be a number from 1 to 100000"
fi
scenario_workdir embedded
# One node begins; nodes.sh reads these.
# shellcheck disable=SC2034
CONFIG="" NODE_COUNT=1 NODE_SPARES=2 NODE_FLAGS=(--store-down-after 20 --min-free-percent 0)
readonly ROOT WORKDIR PROFILE KEYS CHANGE_SECONDS=120
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

# Without status 0 as long as something is missing, which is looked for here.
status() { "$NOKV" cluster status "${FIND[@]}" --json --timeout 10 2>>"$WORKDIR/logs/status.log" 9>&- || true; }

# Reads every key, and compares it with what the program wrote.
read_all() {
  "$NOKV" scan "${FIND[@]}" --limit 100000 --timeout 60 >"$WORKDIR/found"
  cmp "$WORKDIR/written" "$WORKDIR/found" || { nodes_say "$1: keys are missing or wrong" && return 1; }
  echo "$1: all $KEYS keys are present"
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  nodes_stop_all || status=1
  if ((status == 0)); then rm -rf "$WORKDIR"/store-* "$WORKDIR/written" "$WORKDIR/found"; else echo "logs: $WORKDIR"; fi
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
say "a program writes $KEYS keys without a server"
build_as_for_tests --example fill
"$(build_output dev examples/fill)" "$WORKDIR/store-1" "$KEYS"
awk -v keys="$KEYS" 'BEGIN { for (key = 0; key < keys; key++) printf "key %08d\tvalue of %d\n", key, key }' \
  >"$WORKDIR/written"
say "a node serves its directory"
nodes_open
nodes_start_all
read_all "one node"
say "two more join"
for name in "${NODES[@]:1}"; do
  nodes_start "$name"
  nodes_wait_ready "$name" 60
done
FIND=(--addr "$(for name in "${NODES[@]}"; do printf '%s,' "${NODE_LISTENS[$name]%% *}"; done | sed 's/,$//')")
nodes_wait_state "$CHANGE_SECONDS" whole
nodes_wait_state "$CHANGE_SECONDS" hosted 3
status | python3 "$NODES_LIB/cluster_table.py" topology >"$WORKDIR/live.json"
python3 "$NODES_LIB/topology.py" replicas "$WORKDIR/live.json" 120
say "the first node is lost permanently"
nodes_kill store-1
rm -rf "$WORKDIR/store-1"
nodes_wait_leaders 60
read_all "two nodes"
