#!/usr/bin/env bash
# Measures how three nodes on this machine grow: with the size of values, the number of clients, of regions and of keys,
# and how steady they are for minutes at half of what they can do. Each part begins on empty directories.
set -euo pipefail

# A shell that starts this in the background makes it ignore SIGINT, which bash could then never catch.
if [[ -n $(trap -p INT) && -z ${NOKV_SIGNALS_RESET:-} ]]; then
  NOKV_SIGNALS_RESET=1 exec env --default-signal=INT "${BASH_SOURCE[0]}" "$@"
fi

usage() {
  cat <<'END_OF_USAGE'
Usage: scripts/bench/growth.sh [--only PART] [--seconds N] [--regions N] [--cold-keys N] [--steady-seconds N]
                               [--out DIR]
  --only PART         run only this part: values, clients, regions, cold or steady (default: all)
  --seconds N         duration of each measurement (default: 5)
  --regions N         number of regions in all parts but "regions" (default: 256)
  --cold-keys N       number of keys in the part whose data exceeds memory (default: 10000000; 2.5 GB on each node)
  --steady-seconds N  duration of the steady part (default: 600)
  --out DIR           output directory, new or empty (default: a new one under artifacts/growth)
Environment: NOKV_BIN=FILE measures that binary instead of building one.
END_OF_USAGE
}

PARTS=(values clients regions cold steady)
ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
ONLY="" SECONDS_EACH=5 REGIONS=256 COLD_KEYS=10000000 STEADY_SECONDS=600 WORKDIR="" BENCH_PID=""
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --only ONLY --seconds SECONDS_EACH --cold-keys COLD_KEYS --steady-seconds STEADY_SECONDS \
  --regions REGIONS --out WORKDIR -- "$@"
[[ -z $ONLY || " ${PARTS[*]} " == *" $ONLY "* ]] || scenario_refuse "unknown part $ONLY; expected one of: ${PARTS[*]}"
scenario_workdir growth
mkdir "$WORKDIR/rows" "$WORKDIR/logs"
CONFIG="$WORKDIR/topology.json"
readonly ROOT ONLY SECONDS_EACH REGIONS COLD_KEYS STEADY_SECONDS WORKDIR CONFIG
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
GROWTH="$NODES_LIB/bench_growth.py"


# Three nodes on empty directories, with $1 regions.
begin() {
  nodes_stop_all
  rm -rf "$WORKDIR"/store-* "$WORKDIR/tso"
  python3 -B "$GROWTH" topology "$WORKDIR/ports.json" "$1" >"$CONFIG"
  nodes_start_all >"$WORKDIR/logs/regions" || { cat "$WORKDIR/logs/regions" >&2 && return 1; }
}

# A measurement named $1, with the arguments of `nokv bench run` that follow; prints its row.
measure() {
  local name=$1 status=0 pids seconds=${MEASURE_SECONDS:-$SECONDS_EACH}
  shift
  pids=$(IFS=, && printf '%s' "${NODE_PID[*]}")
  "$NOKV" bench run --json --target "nokv:$CONFIG" --pids "$pids" --warmup-seconds 1 --seconds "$seconds" \
    --key-bytes 9 "$@" >"$WORKDIR/rows/$name.json" 9>&- &
  BENCH_PID=$!
  wait "$BENCH_PID" || status=$?
  BENCH_PID=""
  ((status != 0)) || python3 -B "$GROWTH" row "$name" "$WORKDIR/rows/$name.json" "${NODE_PID[@]}"
  return "$status"
}

values() {
  local bytes keys clients
  for bytes in 16 256 4096 65536 1048576; do
    keys=$((200000000 / bytes)) clients=64
    ((keys <= 50000)) || keys=50000
    begin "$REGIONS"
    measure "put-$bytes-bytes" --workload raw-put --clients "$clients" --value-bytes "$bytes" --keys "$keys"
    measure "get-$bytes-bytes" --workload raw-get --clients "$clients" --value-bytes "$bytes" --keys "$keys" --no-load
  done
}

clients() {
  local count load=()
  begin "$REGIONS"
  for count in 1 4 16 64 256 1024; do
    measure "put-$count-clients" --workload raw-put --clients "$count" --keys 100000 "${load[@]}"
    load=(--no-load)
    measure "get-$count-clients" --workload raw-get --clients "$count" --keys 100000 --no-load
  done
}

regions() {
  local count
  for count in 1 10 100 1000; do
    begin "$count"
    measure "put-$count-regions" --workload raw-put --clients 256 --keys 100000
    measure "get-$count-regions" --workload raw-get --clients 256 --keys 100000 --no-load
  done
}

# More data than the engine's caches hold, read and written after a restart. Transactions load it: a thousand keys each.
cold() {
  begin "$REGIONS"
  measure warm-get-at --workload get-at --clients 64 --keys "$COLD_KEYS"
  nodes_stop_all
  # Where this is not allowed, the system's own cache stays warm.
  sync
  { echo 1 >/proc/sys/vm/drop_caches; } 2>/dev/null || say "cannot drop the page cache: requires root"
  nodes_start_all >"$WORKDIR/logs/regions"
  measure cold-get-at --workload get-at --clients 64 --keys "$COLD_KEYS" --no-load
  measure cold-txn-put --workload txn-put --clients 64 --keys "$COLD_KEYS" --no-load
}

# Half of the peak for minutes: stalls show in the largest latency, which counts from when an operation was due. It is
# asked for by more clients than are busy at a time, as many users do: the 64 of the peak could not even begin what is
# due once an answer takes twice as long as there, and what waits for a client is no stall of the servers.
steady() {
  local peak
  begin "$REGIONS"
  measure steady-peak --workload raw-put --clients 64 --keys 100000
  peak=$(python3 -B "$GROWTH" rate "$WORKDIR/rows/steady-peak.json")
  MEASURE_SECONDS=$STEADY_SECONDS measure "steady-${STEADY_SECONDS}s" --workload raw-put --clients 512 --keys 100000 \
    --no-load --rate $((peak / 2))
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  [[ -z $BENCH_PID ]] || kill -TERM "$BENCH_PID" 2>/dev/null || true
  nodes_stop_all
  rm -rf "$WORKDIR"/store-* "$WORKDIR/tso"
  ((status == 0)) || nodes_say "growth: did not finish (status $status); partial results: $WORKDIR"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv release)
python3 -B "$NODES_LIB/topology.py" free-ports "$ROOT/raft_config.example.json" >"$WORKDIR/ports.json"
cp "$WORKDIR/ports.json" "$CONFIG"
nodes_open
for part in "${PARTS[@]}"; do
  [[ -z $ONLY || $ONLY == "$part" ]] || continue
  say "$part"
  python3 -B "$GROWTH" head
  "$part"
done
