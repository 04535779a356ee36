#!/usr/bin/env bash
# Measures the rate and the p99 latency over time under go-ycsb, for a release build, an earlier build and etcd. Each
# has three nodes and the machine to itself. Its phases follow each other without a wait for compactions.
set -euo pipefail

# A shell that starts this in the background makes it ignore SIGINT, which bash could then never catch.
if [[ -n $(trap -p INT) && -z ${NOKV_SIGNALS_RESET:-} ]]; then
  NOKV_SIGNALS_RESET=1 exec env --default-signal=INT "${BASH_SOURCE[0]}" "$@"
fi

usage() {
  cat <<END_OF_USAGE
Usage: scripts/bench/endurance.sh [--records N] [--seconds N] [--cold-seconds N] [--window N] [--systems NAME,…]
                                  [--baseline FILE] [--regions N] [--memory-limit MIB] [--node-flags 'FLAG …']
                                  [--out DIR]
Phases: insert all records; half reads and half updates; reads while the page cache is evicted (not for etcd).
  --records N           number of records of 1,000 bytes, at least 64 (default: 1000000)
  --seconds N           duration of the reads and updates (default: 90)
  --cold-seconds N      duration of the cold reads (default: the same)
  --window N            seconds for each point of the plot (default: 5)
  --systems NAME,…      which of nokv, baseline and etcd to run, in the order given (default: all available)
  --baseline FILE       an earlier build of nokv
  --regions N           number of regions into which NoKV's keys are split before the inserts (default: 1)
  --memory-limit MIB    memory limit of each NoKV node; etcd has none (default: 1024)
  --node-flags 'FLAG …' further flags of nokv serve, for both builds
  --out DIR             output directory, new or empty; it also holds the nodes' data during the run
                        (default: a new one under artifacts/bench)
Environment: NOKV_BIN=FILE measures that binary instead of building one. ETCD_BIN_DIR=DIR has etcd, which is otherwise
built with Go; so is go-ycsb, unless GO_YCSB_BIN=FILE names it.
END_OF_USAGE
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
RECORDS=1000000 MIXED_SECONDS=90 COLD_SECONDS="" WINDOW=5 SYSTEMS="" BASELINE="" MEMORY_MIB=1024 FLAGS="" WORKDIR=""
REGIONS=1
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --records RECORDS --seconds MIXED_SECONDS --cold-seconds COLD_SECONDS --window WINDOW \
  --systems SYSTEMS --baseline BASELINE --regions REGIONS --memory-limit MEMORY_MIB --node-flags FLAGS \
  --out WORKDIR -- "$@"
COLD_SECONDS=${COLD_SECONDS:-$MIXED_SECONDS} SYSTEMS=${SYSTEMS:-nokv,${BASELINE:+baseline,}etcd}
[[ $RECORDS,$MIXED_SECONDS,$COLD_SECONDS,$WINDOW,$REGIONS,$MEMORY_MIB, =~ ^([1-9][0-9]*,){6}$ ]] ||
  scenario_refuse "--records, --seconds, --cold-seconds, --window, --regions and --memory-limit must be positive"
((RECORDS >= 64)) || scenario_refuse "--records must be at least 64, one for each thread of go-ycsb"
[[ $SYSTEMS, =~ ^((nokv|baseline|etcd),)+$ && -z $(tr , '\n' <<<"$SYSTEMS" | sort | uniq -d) ]] ||
  scenario_refuse "--systems takes nokv, baseline and etcd, each at most once"
[[ $SYSTEMS != *baseline* || -n $BASELINE ]] || scenario_refuse "the system baseline needs --baseline FILE"
[[ -z $BASELINE || (-f $BASELINE && -x $BASELINE) ]] || scenario_refuse "--baseline: $BASELINE is not a program"
read -ra SERVE_FLAGS <<<"--memory-limit $MEMORY_MIB $FLAGS"
readonly ROOT RECORDS MIXED_SECONDS COLD_SECONDS WINDOW REGIONS SYSTEMS SERVE_FLAGS
# With its default quota of 2 GiB, etcd would reject writes. It keeps old versions for ten minutes.
readonly ETCD_FLAGS=(--quota-backend-bytes $(((8 << 30) + 4096 * RECORDS)) --auto-compaction-retention 10m
  --log-level error)
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/etcd.sh
source "$ROOT/scripts/lib/etcd.sh"
# shellcheck source=scripts/lib/ycsb.sh
source "$ROOT/scripts/lib/ycsb.sh"
# shellcheck source=scripts/lib/bench_servers.sh
source "$ROOT/scripts/lib/bench_servers.sh"

declare -A PROGRAM=() # system -> its server
MEASURING=""          # the id of the process that measures a phase

# Before anything is measured, so that a long run does not fail at its last system.
fetch_programs() {
  GO_YCSB=$(ycsb_fetch) || scenario_refuse "go-ycsb is missing: install Go, or set GO_YCSB_BIN=FILE"
  [[ $SYSTEMS != *etcd* ]] || { etcd_fetch || exit 2; PROGRAM[etcd]=$ETCD_DIR/etcd; }
  [[ $SYSTEMS != *baseline* ]] || PROGRAM[baseline]=$(realpath "$BASELINE")
  [[ $SYSTEMS != *nokv* ]] || PROGRAM[nokv]=$(build_nokv release)
}

# measure_phase SYSTEM DRIVER PHASE SECONDS: in the background of this script, so that a signal is acted on at once.
measure_phase() {
  python3 -B "$NODES_LIB/bench_endurance.py" "$WORKDIR" "$1" "${SERVER_PIDS[$1]}" "$GO_YCSB" "$2" \
    "${SERVER_ADDRESS[$1]}" "$RECORDS" "$3" "$4" "$WINDOW" &
  MEASURING=$!
  wait "$MEASURING" || { MEASURING="" && return 1; }
  MEASURING=""
}

measure_system() {
  local driver=tikv version
  version=$("${PROGRAM[$1]}" --version | sed -n '1{s/ Version://;p}')
  say "$1: $version"
  echo "$1 $version" >>"$WORKDIR/systems.txt"
  if [[ $1 == etcd ]]; then
    driver=etcd
    servers_etcd "$1" "${PROGRAM[$1]}" 0 leader "${ETCD_FLAGS[@]}"
  else
    servers_nokv "$1" "${PROGRAM[$1]}" 0 "${SERVE_FLAGS[@]}"
    servers_split_for_ycsb "$1" "${PROGRAM[$1]}" "$REGIONS"
  fi
  servers_settle
  measure_phase "$1" "$driver" insert 0
  measure_phase "$1" "$driver" mixed "$MIXED_SECONDS"
  # etcd maps its file, and the kernel does not evict mapped pages on request.
  [[ $1 == etcd ]] || measure_phase "$1" "$driver" cold-read "$COLD_SECONDS"
  servers_stop
}

# Stops everything; the phases that were measured before a failure or a Ctrl+C are reported all the same.
finish() {
  local status=$?
  trap '' INT TERM HUP
  exec >&3 2>&4 # a signal may have come during a function whose output is redirected
  [[ -z $MEASURING ]] || { kill -TERM "$MEASURING" && wait "$MEASURING"; } 2>/dev/null || true
  servers_stop || status=1
  if [[ -s $WORKDIR/phases.jsonl ]]; then
    say "report"
    python3 -B "$NODES_LIB/bench_endurance_report.py" "$WORKDIR" \
      "$RECORDS records; initial regions: $REGIONS; windows of $WINDOW s; $(nproc) cores; flags: ${SERVE_FLAGS[*]}"
  fi
  ((status == 0)) || nodes_say "endurance: did not finish (status $status); partial results and logs: $WORKDIR"
  exit "$status"
}

scenario_workdir bench
[[ $(stat --file-system --format=%T "$WORKDIR") != tmpfs ]] ||
  nodes_say "endurance: $WORKDIR is in memory, so no read will be cold; choose a disk with --out DIR"
fetch_programs
mkdir "$WORKDIR/logs"
panics_watch "$WORKDIR/logs"
exec 3>&1 4>&2
trap 'exit 130' INT TERM HUP
trap finish EXIT
for system in ${SYSTEMS//,/ }; do
  measure_system "$system"
done
