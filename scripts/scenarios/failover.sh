#!/usr/bin/env bash
# Measures how long writes pause when the node of a region's leader is frozen by SIGSTOP or killed: with placement led
# by another node, and by the same one. Prints each time and the median. Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/failover.sh [--rounds N] [--signal STOP|KILL] [--within-ms N] [--workdir DIR] [--release]
  --rounds N      failures for each row (default: 5)
  --signal NAME   STOP freezes the node, KILL kills it (default: STOP)
  --within-ms N   fail if a median is above N milliseconds (default: 2000)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/failover)
  --release       build with full optimisation (default: the test profile)
Each failure is measured twice: by the slowest transaction of a client that writes all the time, and by a `nokv put`
that starts right after the signal.
Environment: NOKV_BIN=FILE measures that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
ROUNDS=5 SIGNAL=STOP WITHIN_MS=2000 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --rounds ROUNDS --signal SIGNAL --within-ms WITHIN_MS --workdir WORKDIR --release PROFILE=release \
  -- "$@"
[[ $SIGNAL == STOP || $SIGNAL == KILL ]] || scenario_refuse "--signal takes STOP or KILL"
[[ $ROUNDS =~ ^[1-9][0-9]*$ && $WITHIN_MS =~ ^[0-9]+$ ]] || scenario_refuse "--rounds and --within-ms take a number"
scenario_workdir failover
# One region, which is not split for its load.
CONFIG="" NODE_COUNT=3 NODE_FLAGS=(--min-free-percent 0 --hot-flow-kib 0)
readonly ROOT WORKDIR PROFILE CONFIG ROUNDS SIGNAL WITHIN_MS NODE_COUNT NODE_FLAGS
# How long the client writes before the signal, and in all.
readonly BEFORE_SECONDS=2 LOAD_SECONDS=8
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

now_ms() { date +%s%3N; }

# Prints the store that leads placement, once nothing is wrong with the cluster.
placement_leader() {
  local deadline=$((SECONDS + 60)) status
  until status=$("$NOKV" cluster status "${FIND[@]}" --json 2>>"$WORKDIR/logs/status.log"); do
    ((SECONDS < deadline)) || { echo "FAIL the cluster did not recover: $status" >&2 && return 1; }
    sleep 0.2
  done
  python3 -B "$NODES_LIB/cluster_table.py" leader <<<"$status"
}

# The slowest operation of a run of `nokv bench`, in milliseconds. Fails if an operation did.
slowest_ms() {
  python3 -c 'import json, sys
figures = json.load(sys.stdin)["targets"][0]
sys.exit("FAIL " + str(figures["errors_by_text"])) if figures["errors"] else print(int(figures["max_us"] / 1000))' <"$1"
}

# One failure; adds to RUNNING and NEW. $1 is 0 if the node is to lead placement as well, else 1.
round() {
  local leader store began
  leader=$(placement_leader)
  store=$(((leader - 1 + $1) % NODE_COUNT + 1))
  "$NOKV" region transfer-leader 1 "$store" "${FIND[@]}" --timeout 30 >/dev/null
  "$NOKV" bench run --json --target "nokv:${NODE_LISTENS[store-$store]%% *}" --workload txn-put --clients 1 \
    --keys 1000 --no-load --warmup-seconds 0 --seconds "$LOAD_SECONDS" >"$WORKDIR/load.json" 9>&- &
  LOAD=$!
  sleep "$BEFORE_SECONDS"
  began=$(now_ms)
  if [[ $SIGNAL == STOP ]]; then kill -STOP "${NODE_PID[store-$store]}"; else nodes_kill "store-$store"; fi
  "$NOKV" put probe "$began" "${FIND[@]}" --timeout 30 >/dev/null
  NEW+=("$(($(now_ms) - began))")
  wait "$LOAD"
  LOAD=""
  RUNNING+=("$(slowest_ms "$WORKDIR/load.json")")
  if [[ $SIGNAL == STOP ]]; then
    kill -CONT "${NODE_PID[store-$store]}"
  else
    nodes_start "store-$store"
    nodes_wait_ready "store-$store" 60
  fi
  # A node that has just come back grants no votes, and has to catch up.
  sleep 2
  [[ $("$NOKV" get probe "${FIND[@]}" --timeout 30) == "$began" ]] || { echo "FAIL a write is lost" && return 1; }
}

# row LABEL TIMES…
row() {
  local sorted
  mapfile -t sorted < <(printf '%s\n' "${@:2}" | sort -n)
  local median=${sorted[${#sorted[@]} / 2]}
  printf '%-16s %s ms, median %s ms\n' "$1" "${*:2}" "$median"
  ((median <= WITHIN_MS)) || { FAILED=1 && echo "FAIL the median is above $WITHIN_MS ms"; }
}

# measure HEADLINE ARGUMENT-OF-ROUND
measure() {
  local number
  say "SIG$SIGNAL to the node that $1 (load average $(cut -d ' ' -f 1 /proc/loadavg))"
  RUNNING=() NEW=()
  for ((number = 0; number < ROUNDS; number++)); do round "$2"; done
  row "running client:" "${RUNNING[@]}"
  row "new client:" "${NEW[@]}"
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  [[ -z $LOAD ]] || kill "$LOAD" 2>/dev/null || true
  nodes_stop_all || status=1
  ((status != 0)) || rm -rf "$WORKDIR"/store-*
  say "$( ((status == 0)) && echo passed || echo FAILED); logs: $WORKDIR"
  exit "$status"
}

FAILED=0 LOAD=""
trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
nodes_open
nodes_start_all >/dev/null
measure "leads the region" 1
measure "leads the region and placement" 0
((FAILED == 0))
