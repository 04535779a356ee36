#!/usr/bin/env bash
# Measures a repair: one node has many small regions, two more nodes join, and every region must get three replicas.
# Prints the time from the start of the two nodes. Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/repair.sh [--regions N] [--within S] [--workdir DIR] [--release]
  --regions N     regions, each with a value of 1 KiB (default: 400)
  --within S      fail if the repair takes longer than S seconds (default: 30)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/repair)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE measures that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
REGIONS=400 WITHIN=30 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --regions REGIONS --within WITHIN --workdir WORKDIR --release PROFILE=release -- "$@"
[[ $REGIONS =~ ^[1-9][0-9]*$ && $WITHIN =~ ^[1-9][0-9]*$ ]] || scenario_refuse "--regions and --within take a number"
scenario_workdir repair
CONFIG="" NODE_COUNT=1 NODE_SPARES=2
# No merges, however small the regions; replicas are placed however full this machine's disk is.
NODE_FLAGS=(--region-min-mib 0 --min-free-percent 0)
readonly ROOT WORKDIR PROFILE CONFIG REGIONS WITHIN NODE_COUNT NODE_SPARES NODE_FLAGS KEYS_AT_ONCE=100
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

now_ms() { date +%s%3N; }
seconds() { printf '%d.%d' "$(($1 / 1000))" "$(($1 % 1000 / 100))"; }

# Prints the number of regions, and of those with fewer than three voters; nothing if placement does not respond.
counts() {
  { "$NOKV" cluster status "${FIND[@]}" --json 2>>"$WORKDIR/logs/status.log" 9>&- || true; } | tr -d ' \n' |
    sed -nE 's/.*"regions":([0-9]+).*"regions_lacking_replicas":([0-9]+).*/\1 \2/p'
}

# Region 1 keeps the lowest keys through each split, so the keys are taken from the highest down.
make_regions() {
  local last number keys puts value
  value=$(head -c 1024 /dev/zero | tr '\0' v)
  for ((last = REGIONS - 1; last >= 0; last -= KEYS_AT_ONCE)); do
    keys=() puts=()
    for ((number = last < KEYS_AT_ONCE ? 0 : last - KEYS_AT_ONCE + 1; number <= last; number++)); do
      printf -v "keys[$number]" 'key-%07d' "$number"
      puts+=(-- put "${keys[number]}" "$value")
    done
    "$NOKV" txn "${FIND[@]}" --timeout 60 "${puts[@]:1}" >/dev/null
    unset 'keys[0]'
    ((${#keys[@]} == 0)) || "$NOKV" region split 1 "${keys[@]}" "${FIND[@]}" --timeout 60 >/dev/null
  done
  local deadline=$((SECONDS + 60))
  until [[ $(counts) == "$REGIONS "* ]]; do
    ((SECONDS < deadline)) || { echo "FAIL placement does not know $REGIONS regions: $(counts)" && return 1; }
    sleep 0.2
  done
}

# Stores that hold a replica of every region, by their own status pages.
full_stores() {
  local name
  for name in "${NODES[@]}"; do
    python3 -c 'import sys, urllib.request
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
print(opener.open(f"http://{sys.argv[1]}/metrics").read().decode())' "${NODE_LISTENS[$name]##* }"
  done | grep -cx "nokv_regions $REGIONS"
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  nodes_stop_all || status=1
  ((status != 0)) || rm -rf "$WORKDIR"/store-*
  say "$( ((status == 0)) && echo passed || echo FAILED); logs: $WORKDIR"
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
nodes_open
nodes_start_all >/dev/null
make_regions
say "$REGIONS regions on one node; two nodes join (load average $(cut -d ' ' -f 1 /proc/loadavg))"
BEGAN=$(now_ms) SHOWN=$SECONDS
nodes_start store-2
nodes_start store-3
until COUNTS=$(counts) && [[ $COUNTS == "$REGIONS 0" ]] && (($(full_stores) == 3)); do
  TOOK=$(($(now_ms) - BEGAN))
  if ((SECONDS >= SHOWN + 5)); then
    SHOWN=$SECONDS
    echo "$(seconds "$TOOK") s: ${COUNTS#* } regions lack replicas"
  fi
  ((TOOK <= WITHIN * 1000)) || { echo "FAIL not repaired within $WITHIN s: ${COUNTS#* } regions left" && exit 1; }
  sleep 0.25
done
echo "three replicas of $REGIONS regions after $(seconds $(($(now_ms) - BEGAN))) s"
nodes_wait_state 60 hosted 3
# The new replicas must hold the data: they serve it without the first node.
nodes_kill store-1
FOUND=$("$NOKV" scan key- key. --limit "$REGIONS" --addr "${NODE_LISTENS[store-2]%% *}" --timeout 60 | grep -c '^key-')
echo "without the first node, $FOUND of $REGIONS keys are read"
((FOUND == REGIONS))
