#!/usr/bin/env bash
# Shows, on real processes, that writes go on after the loss of a zone or of a minority: with nodes in the zones a, a, b
# and c it kills each zone in turn, and with five replicas each of the ten pairs of nodes. It prints how long the first
# write took each time, and ends with status 0 only if all were in time. Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/zones.sh [--limit-ms N] [--only PART] [--workdir DIR] [--release]
  --limit-ms N    time from the kill within which a write must succeed (default: 5000)
  --only PART     zones or pairs: only that part (default: all)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/zones)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
LIMIT_MS=5000 ONLY=all WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --limit-ms LIMIT_MS --only ONLY --workdir WORKDIR --release PROFILE=release -- "$@"
scenario_workdir zones
# One node begins the cluster, and the others join it.
CONFIG="" NODE_COUNT=1 NODE_FLAGS=()
COMMON_FLAGS=(--min-free-percent 0 --region-min-mib 0 --block-cache-mib 32 --write-buffer-mib 8)
# How long the cluster may take to become healthy, and how long a write is tried.
readonly HEALTHY_SECONDS=120 WRITE_SECONDS=20
readonly ROOT WORKDIR PROFILE CONFIG ONLY LIMIT_MS NODE_COUNT
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

now_ms() { date +%s%3N; }

# Starts store N in its zone.
start() {
  NODE_FLAGS=("${COMMON_FLAGS[@]}" --label "zone=${ZONES[$1 - 1]}")
  nodes_start "store-$1"
}

# Succeeds if nothing is wrong, nothing is being moved, and all stores have reported within so many milliseconds.
is_healthy() {
  "$NOKV" cluster status "${ALL[@]}" --json 2>>"$WORKDIR/logs/status.log" 9>&- | python3 -c 'import json, sys
status = json.loads(sys.stdin.read() or "null")
current = status and all(s["heartbeat_age_ms"] < int(sys.argv[1]) and not s["pending_peers"] for s in status["stores"])
sys.exit(not current or bool(status["operators"]))' "$1"
}

until_healthy() {
  local deadline=$((SECONDS + HEALTHY_SECONDS)) began
  began=$(now_ms)
  until is_healthy $(($(now_ms) - began)); do
    if ((SECONDS >= deadline)); then
      say "after $HEALTHY_SECONDS s the cluster is still not healthy"
      "$NOKV" cluster status "${ALL[@]}" || true
      return 1
    fi
    sleep 0.5
  done
}

begin_cluster() {
  local id name addresses=()
  nodes_open
  for name in "${NODES[@]}"; do addresses+=("${NODE_LISTENS[$name]%% *}"); done
  ALL=(--addr "$(IFS=, && printf '%s' "${addresses[*]}")")
  for ((id = 1; id <= ${#ZONES[@]}; id++)); do
    start "$id"
    nodes_wait_ready "store-$id" 60
  done
  until_healthy
  "$NOKV" region split 1 g n t "${ALL[@]}" --timeout 30 >/dev/null
  until_healthy
  "$NOKV" cluster status "${ALL[@]}" || true
}

# Kills these stores at once, times a transaction over all four regions, and starts them again: NAME STORE…
lose() {
  local name=$1 id began took verdict=ok attempt=0
  shift
  until_healthy
  began=$(now_ms)
  for id in "$@"; do kill -KILL "${NODE_PID[store-$id]}"; done
  # New keys each time, so that no attempt waits for the locks of another.
  until "$NOKV" txn "${ALL[@]}" --timeout 5 put "a$began-$attempt" 1 -- put "h$began-$attempt" 1 \
    -- put "p$began-$attempt" 1 -- put "w$began-$attempt" 1 >/dev/null 2>>"$WORKDIR/logs/writes.log" 9>&-; do
    attempt=$((attempt + 1))
    (($(now_ms) - began < WRITE_SECONDS * 1000)) || { verdict="FAIL: no write succeeded" && break; }
  done
  took=$(($(now_ms) - began))
  [[ $verdict != ok ]] || ((took <= LIMIT_MS)) || verdict="FAIL: more than $LIMIT_MS ms"
  [[ $verdict == ok ]] || FAILED=1
  printf '%-28s %6s ms  %s\n' "$name" "$took" "$verdict"
  for id in "$@"; do
    wait "${NODE_PID[store-$id]}" || true
    start "$id"
  done
  for id in "$@"; do nodes_wait_ready "store-$id" 60; done
} 2> >(grep -v ' Killed ' >&2)

zones() {
  say "zones a, a, b, c with three replicas"
  begin_cluster
  say "time from the kill to the first write"
  lose "zone a (stores 1 and 2)" 1 2
  lose "zone b (store 3)" 3
  lose "zone c (store 4)" 4
}

pairs() {
  local one other
  say "five nodes with five replicas"
  begin_cluster
  say "time from the kill to the first write"
  for one in 1 2 3 4; do
    for ((other = one + 1; other <= 5; other++)); do lose "stores $one and $other" "$one" "$other"; done
  done
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  nodes_stop_all
  ((status == 0)) || FAILED=1
  ((FAILED == 1)) || rm -rf "$WORKDIR"/store-*
  say "$( ((FAILED == 0)) && echo "every check held" || echo FAILED) in $SECONDS s; logs: $WORKDIR"
  exit "$FAILED"
}

# Every part has a cluster of its own.
run_parts() {
  local part failed=0
  NOKV_BIN=$(build_nokv "$PROFILE")
  for part in zones pairs; do
    NOKV_BIN=$NOKV_BIN "${BASH_SOURCE[0]}" --only "$part" --workdir "$WORKDIR/$part" --limit-ms "$LIMIT_MS" || failed=1
  done
  exit "$failed"
}

case $ONLY in
  all) run_parts ;;
  zones) ZONES=(a a b c) && COMMON_FLAGS+=(--location-labels zone) ;;
  pairs) ZONES=(a a a a a) && COMMON_FLAGS+=(--replicas 5) ;;
  *) scenario_refuse "unknown part $ONLY" ;;
esac
NODE_SPARES=$((${#ZONES[@]} - 1)) FAILED=0
trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
"$ONLY"
