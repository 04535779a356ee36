#!/usr/bin/env bash
# Runs three nodes with --memory-limit under a mixed load whose data does not fit into the limit: small and large
# writes, transactions, gets and scans. Each node is paused once, and then catches up. Ends with 0 only if every
# workload has run, every node is alive and serves, and the peak of its resident memory, as the kernel recorded it, is
# within the limit.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/memory_limit.sh [--seconds N] [--limit-mib N] [--nodes N] [--workdir DIR] [--dev]
  --seconds N     duration of the load (default: 600)
  --limit-mib N   memory limit of each node (default: 512)
  --nodes N       number of nodes (default: 3)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/memory-limit)
  --dev           use the test profile instead of a release build
Environment: NOKV_BIN=FILE runs that binary. Needs curl, and about 4 GiB of disk for each node.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
SECONDS_OF_LOAD=600 LIMIT_MIB=512 NODE_COUNT=3 WORKDIR="" PROFILE=release
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --seconds SECONDS_OF_LOAD --limit-mib LIMIT_MIB --nodes NODE_COUNT --workdir WORKDIR \
  --dev PROFILE=dev -- "$@"
scenario_workdir memory-limit
CONFIG="" NODE_FLAGS=(--memory-limit "$LIMIT_MIB" --gc-life 30)
readonly ROOT WORKDIR PROFILE CONFIG NODE_COUNT NODE_FLAGS LIMIT_MIB SECONDS_OF_LOAD
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

declare -A LOADS=() # name -> process id

fail() { echo "FAIL $*" && exit 1; }

clean_up() {
  local status=$? pid
  for pid in "${LOADS[@]}"; do kill "$pid" 2>/dev/null || true; done
  kill -CONT "${NODE_PID[@]}" 2>/dev/null || true
  nodes_stop_all || status=1
  exit "$status"
}

# load NAME SECONDS WORKLOAD FLAG…: starts a benchmark.
load() {
  "$NOKV" bench run --target "nokv:${FIND[1]%%,*}" --threads 1 --warmup-seconds 0 --seconds "$2" \
    --workload "${@:3}" >"$WORKDIR/$1.txt" 2>&1 9>&- &
  LOADS[$1]=$!
}

status_mib() { awk -v field="$2:" '$1 == field { print int($2 / 1024) }' "/proc/${NODE_PID[$1]}/status"; }

metric() {
  local grpc=${NODE_LISTENS[$1]%% *}
  curl -sf "http://${grpc%:*}:$((${grpc##*:} + 1000))/metrics" | awk -v name="$2" '$1 == name { print $2 }'
}

check_memory() {
  local store peak
  for store in "${NODES[@]}"; do
    nodes_alive "${NODE_PID[$store]}" || fail "$store has exited, see $WORKDIR/logs/$store.log"
    peak=$(status_mib "$store" VmHWM)
    printf '%s: peak %s MiB, now %s MiB, block cache %s MiB, %s MiB on disk, rejected writes %s times\n' \
      "$store" "$peak" "$(status_mib "$store" VmRSS)" "$(($(metric "$store" nokv_rocksdb_block_cache_bytes) >> 20))" \
      "$(du -sm "$WORKDIR/$store" 2>/dev/null | cut -f1)" \
      "$(grep -c 'memory is nearly exhausted' "$WORKDIR/logs/$store.log")"
    ((peak <= LIMIT_MIB)) || fail "$store has exceeded $LIMIT_MIB MiB"
  done
}

# The pauses are spread over the load, and take a twentieth of it each.
pause_each_node() {
  local store
  for store in "${NODES[@]}"; do
    sleep "$((SECONDS_OF_LOAD / (NODE_COUNT + 2)))"
    say "Pausing $store for $((SECONDS_OF_LOAD / 20)) s"
    kill -STOP "${NODE_PID[$store]}"
    sleep "$((SECONDS_OF_LOAD / 20))"
    kill -CONT "${NODE_PID[$store]}"
  done
}

main() {
  local name data=(--keys "$((LIMIT_MIB * 512))" --value-bytes 3000 --key-bytes 20)
  NOKV=$(build_nokv "$PROFILE")
  trap clean_up EXIT
  nodes_open
  nodes_start_all
  say "Loading $((LIMIT_MIB * 3 / 2)) MiB"
  load first 1 get "${data[@]}" --clients 16
  wait "${LOADS[first]}" || fail "$(<"$WORKDIR/first.txt")"
  unset 'LOADS[first]'
  check_memory
  say "Mixed load for $SECONDS_OF_LOAD s"
  load gets "$SECONDS_OF_LOAD" get "${data[@]}" --no-load --clients 32
  load scans "$SECONDS_OF_LOAD" scan "${data[@]}" --no-load --clients 8 --rows 1000
  load transactions "$SECONDS_OF_LOAD" txn "${data[@]}" --no-load --clients 8
  load small-puts "$SECONDS_OF_LOAD" raw-put --keys 1000000 --no-load --clients 64
  load large-puts "$SECONDS_OF_LOAD" raw-put --keys 200 --key-bytes 12 --value-bytes 1000000 --no-load \
    --clients 32 --rate 10
  pause_each_node
  for name in "${!LOADS[@]}"; do
    wait "${LOADS[$name]}" || fail "$name: $(<"$WORKDIR/$name.txt")"
    unset "LOADS[$name]"
    printf '%s:\n%s\n' "$name" "$(<"$WORKDIR/$name.txt")"
  done
  say "Memory of each node; the limit is $LIMIT_MIB MiB"
  check_memory
  "$NOKV" put after load "${FIND[@]}" --timeout 30 >/dev/null || fail "writes are not accepted after the load"
  echo "all nodes stayed within $LIMIT_MIB MiB"
}

main
