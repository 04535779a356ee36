#!/usr/bin/env bash
# Measures a release build beside etcd, Kvrocks and an earlier build, on this machine, and writes a report with a chart.
# All acknowledge a write once it is synced, clusters once a quorum has synced it. Each row starts both of its sides on
# empty directories and loads them in turns, never at once; they take turns in going first. What the machine itself can
# do is measured first, and its disk before each row again.
set -euo pipefail

# A shell that starts this in the background makes it ignore SIGINT, which bash could then never catch.
if [[ -n $(trap -p INT) && -z ${NOKV_SIGNALS_RESET:-} ]]; then
  NOKV_SIGNALS_RESET=1 exec env --default-signal=INT "${BASH_SOURCE[0]}" "$@"
fi

# A row: its name; what is compared (throughput, p50, p99, cpu, written); the ratio that will do and the one aimed at,
# or - if there is none; the function row_… that measures it, and its arguments. The bounds of "written" are not ratios
# but bytes, and those of a baseline assume that it is release 0.4.
readonly TABLE=(
  "hot-put            throughput  1    3    etcd       nokv txn-put raw-put 0 --keys 1"
  "hot-put-processes  throughput  1    3    processes  4"
  "zipfian            p99         1    0.4  etcd       nokv ycsb-a ycsb-a 0 --distribution zipfian"
  "hot-lock           throughput  -    -    baseline   lock-modify-write 0 1"
  "transfer-64        throughput  -    1.5  etcd       nokv transfer raw-put 0"
  "transfer-vs-txn    throughput  -    3    etcd       nokv transfer transfer 0"
  "redis-get          throughput  1    1.5  kvrocks    get"
  "redis-lrange       throughput  1    1.5  kvrocks    lrange"
  "redis-lrange-many  throughput  0.7  1.2  kvrocks    lranges"
  "queue-pop          cpu         1.5  1    queue"
  "raw-put-64-stream  throughput  -    4    etcd       nokv raw-put raw-put 0"
  "get-64             throughput  3.5  6    etcd       nokv get raw-get 0"
  "txn-put-64         throughput  -    4    etcd       nokv txn-put raw-put 0"
  "txn-put-2ms        throughput  -    -    etcd       nokv txn-put raw-put 2"
  "txn-put-bytes      written     16   12   written"
  "txn-put-regions    throughput  -    0.9  regions    txn-put"
  "txn-put-defaults   throughput  0.75 1    defaults   txn-put"
  "txn-put-builds     throughput  1.35 -    baseline   txn-put 0"
  "raw-put-builds     throughput  1.35 -    baseline   raw-put 0"
  "transfer-builds    throughput  1.15 -    baseline   transfer 0"
  "get-large-builds   throughput  1    -    baseline   get 0 MANY_KEYS"
  "get-large          throughput  -    5    etcd       nokv get raw-get 0 --keys MANY_KEYS"
  "scan-64            throughput  -    -    etcd       nokv scan scan 0 --rows 100"
  "hashed-put         throughput  0.9  1    hashed     txn-put"
  "go-ycsb-insert     throughput  1.7  3    ycsb       insert"
  "go-ycsb-a          throughput  -    -    ycsb       a"
  "go-ycsb-c          throughput  -    -    ycsb       c"
)
# These run only if they are named.
readonly FURTHER_ROWS=(
  "raw-put-64         throughput  2    3    etcd       nokv-unary raw-put raw-put 0"
  "raw-put-256        throughput  2    3    etcd       nokv-unary raw-put raw-put 0 --clients 256"
  "raw-get-64         throughput  1.5  1.9  etcd       nokv-unary raw-get raw-get 0"
  "raw-get-64-stream  throughput  3    6    etcd       nokv raw-get raw-get 0"
  "get-at-64          throughput  1.5  1.9  etcd       nokv-unary get-at raw-get 0"
  "get-at-64-stream   throughput  3    6    etcd       nokv get-at raw-get 0"
  "raw-put-1          p50         1    0.6  etcd       nokv-unary raw-put raw-put 0 --clients 1"
  "txn-put-2ms-builds throughput  -    -    baseline   txn-put 2"
  "get-builds         throughput  1    -    baseline   get 0"
  "raw-put-regions    throughput  -    0.9  regions    raw-put"
  "txn-put-1-region   throughput  0.95 -    unsplit    txn-put"
  "raw-put-1-region   throughput  0.95 -    unsplit    raw-put"
  "transfer-1-region  throughput  0.95 -    unsplit    transfer"
  "get-1-region       throughput  0.95 -    unsplit    get"
)
readonly QUICK_ROWS=raw-put-64,raw-get-64,txn-put-64

usage() {
  cat <<END_OF_USAGE
Usage: scripts/bench/vs_etcd.sh [--quick] [--rows NAME,…] [--turns N] [--seconds N] [--keys N] [--regions N]
                                [--etcd leader|all] [--baseline FILE] [--limits PART,…] [--out DIR]
  --quick          a few rows, one turn of 3 s each, 10,000 keys: a smoke test, not a measurement
  --rows NAME,…    run only these rows
  --turns N        turns per row (default: 3); the median is reported
  --seconds N      duration of a turn (default: 10)
  --keys N         number of keys, and of jobs that have passed through the longer queue (default: 100000);
                   the get-large rows use ten times as many, go-ycsb a tenth
  --regions N      number of regions over which NoKV's clusters spread the keys (default: 256)
  --etcd WHICH     send requests to etcd's leader only (fastest), or to all members in turn (default: leader)
  --baseline FILE  an earlier build of nokv, for the rows that compare two builds
  --limits PART,…  measure only these limits of the machine: unary, stream, disk, rocks, raft (default: all)
  --out DIR        output directory, new or empty (default: a new one under artifacts/bench)
Environment: NOKV_BIN=FILE measures that binary instead of building one. ETCD_BIN_DIR=DIR has etcd, which is otherwise
built with Go; so is go-ycsb, unless GO_YCSB_BIN=FILE names it. KVROCKS_BIN=FILE is Kvrocks, which is otherwise
installed with micromamba, mamba or conda.
$(fold -s -w 120 <<<"Rows: ${TABLE[*]%% *}")
$(fold -s -w 120 <<<"Only if named: ${FURTHER_ROWS[*]%% *}")
END_OF_USAGE
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
ONLY="" TURNS="" TURN_SECONDS="" KEYS="" REGIONS=256 ETCD_ASKED=leader BASELINE="" LIMITS="" WORKDIR="" QUICK=0
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --rows ONLY --turns TURNS --seconds TURN_SECONDS --keys KEYS --etcd ETCD_ASKED --out WORKDIR \
  --regions REGIONS --baseline BASELINE --limits LIMITS --quick QUICK=1 -- "$@"
if ((QUICK)); then
  ONLY=${ONLY:-$QUICK_ROWS} TURNS=${TURNS:-1} TURN_SECONDS=${TURN_SECONDS:-3} KEYS=${KEYS:-10000}
fi
TURNS=${TURNS:-3} TURN_SECONDS=${TURN_SECONDS:-10} KEYS=${KEYS:-100000}
[[ $ETCD_ASKED == leader || $ETCD_ASKED == all ]] || scenario_refuse "--etcd must be leader or all"
[[ $TURNS,$TURN_SECONDS,$KEYS,$REGIONS, =~ ^([1-9][0-9]*,){4}$ ]] ||
  scenario_refuse "--turns, --seconds, --keys and --regions must be positive numbers"
[[ -z $BASELINE || (-f $BASELINE && -x $BASELINE) ]] || scenario_refuse "--baseline: $BASELINE is not a program"
readonly ROOT ONLY TURNS TURN_SECONDS KEYS ETCD_ASKED CLIENTS=64 VALUE_BYTES=256
readonly MANY_KEYS=$((KEYS * 10)) YCSB_RECORDS=$((KEYS / 10 < CLIENTS ? CLIENTS : KEYS / 10))
readonly WARMUP_SECONDS=$((TURN_SECONDS < 10 ? 1 : 2)) LIMIT_SECONDS=$((TURN_SECONDS < 10 ? 1 : 3))
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/etcd.sh
source "$ROOT/scripts/lib/etcd.sh"
# shellcheck source=scripts/lib/kvrocks.sh
source "$ROOT/scripts/lib/kvrocks.sh"
# shellcheck source=scripts/lib/ycsb.sh
source "$ROOT/scripts/lib/ycsb.sh"
# shellcheck source=scripts/lib/bench_servers.sh
source "$ROOT/scripts/lib/bench_servers.sh"

CHOSEN=() RUNNING=() KVROCKS="" GO_YCSB="" ETCD_NAME=""
ROW=""     # the files of the row that is being measured begin with this
AGAINST="" # what that row compares with
TURN=0     # the number of its current turn

# Refuses names of rows that there are not: a typo must not look like a fast run.
choose_rows() {
  local name row known=" ${TABLE[*]%% *} ${FURTHER_ROWS[*]%% *} "
  for name in ${ONLY//,/ }; do
    [[ $known == *" $name "* ]] || scenario_refuse "unknown row $name; expected one of:$known"
  done
  [[ -n $ONLY ]] || CHOSEN=("${TABLE[@]}")
  for row in "${TABLE[@]}" "${FURTHER_ROWS[@]}"; do
    [[ ",$ONLY," != *",${row%% *},"* ]] || CHOSEN+=("$row")
  done
}

# Fetches what the rows need. A row that lacks something is left out and listed in the report, unless it was named.
prepare_rows() {
  local row name kind lacks possible=()
  for row in "${CHOSEN[@]}"; do
    read -r name _ _ _ kind _ <<<"$row"
    lacks=""
    case $kind in
      etcd | processes | written | ycsb)
        etcd_fetch
        ETCD_NAME=$("$ETCD_DIR/etcd" --version | sed -n '1s/ Version://p')
        [[ $kind != ycsb ]] || GO_YCSB=$(ycsb_fetch) || lacks="go-ycsb: install Go, or set GO_YCSB_BIN=FILE"
        ;;
      baseline | unsplit) [[ -n $BASELINE ]] || lacks="an earlier build: pass --baseline FILE" ;;
      kvrocks)
        KVROCKS=$(kvrocks_fetch) || lacks="Kvrocks: install micromamba, or set KVROCKS_BIN=FILE"
        command -v redis-benchmark >/dev/null || lacks="redis-benchmark: install redis-tools"
        ;;
    esac
    [[ -n $lacks ]] || { possible+=("$row") && continue; }
    [[ -z $ONLY ]] || scenario_refuse "$name needs $lacks"
    echo "$name needs $lacks" | tee -a "$WORKDIR/skipped.txt" >&2
  done
  CHOSEN=("${possible[@]}")
}

# begin FILE COMMAND…: runs it in the background of this script, so that a signal is acted on at once.
begin() {
  "${@:2}" >"$1" &
  RUNNING+=("$!")
}

await_all() {
  while ((${#RUNNING[@]} > 0)); do
    wait "${RUNNING[0]}"
    RUNNING=("${RUNNING[@]:1}")
  done
}

run() { begin "$@" && await_all; }

# in_turns FUNCTION ARGUMENT…: calls it for each turn with a side, the beginning of its files' names, and the arguments.
# A turn must not pay for the compactions of the one before.
in_turns() {
  local side sides
  for ((TURN = 0; TURN < TURNS; TURN++)); do
    ((TURN % 2)) && sides=(other ours) || sides=(ours other)
    for side in "${sides[@]}"; do
      servers_settle
      "$1" "$side" "$ROW.$side.$TURN" "${@:2}"
      await_all
    done
  done
}

readonly BENCH_FLAGS=(--json --no-load --warmup-seconds "$WARMUP_SECONDS" --value-bytes "$VALUE_BYTES")

# begin_load TARGET WORKLOAD KEYS [FLAG…]: the shortest run, for the keys that it stores first.
begin_load() {
  begin /dev/null "$NOKV" bench run --target "$1" --workload "$2" --keys "$3" --value-bytes "$VALUE_BYTES" \
    --clients 1 --rate 1 --seconds 1 --warmup-seconds 0 "${@:4}"
}

# begin_cluster SIDE BINARY WORKLOAD KEYS ROUND_TRIP_MS: a cluster with the keys in $REGIONS regions, which stay.
begin_cluster() {
  local split=()
  ((REGIONS == 1)) || split=(--regions $((REGIONS < $4 ? REGIONS : $4)))
  servers_nokv "$1" "$2" "$5" "${SERVERS_FIXED_REGIONS[@]}"
  begin_load "nokv:${SERVER_ADDRESS[$1]}" "$3" "$4" "${split[@]}"
}

# await_load: waits until it can be measured. For ten seconds after a change of leader, conflict checks cost more.
await_load() {
  await_all
  ((QUICK)) || sleep 10
  servers_settle
}

# row_etcd TARGET WORKLOAD ETCD_WORKLOAD ROUND_TRIP_MS [FLAG…]
row_etcd() {
  local flags=("${@:5}")
  AGAINST="$ETCD_NAME, $3"
  [[ ${flags[0]:-} == --keys ]] || flags=(--keys "$KEYS" "${flags[@]}")
  [[ ${flags[*]} == *--seconds* ]] || flags+=(--turns "$TURNS" --seconds "$TURN_SECONDS")
  begin_cluster ours "$NOKV" "$2" "${flags[1]}" "$4"
  servers_etcd other "$ETCD_DIR/etcd" "$4" "$ETCD_ASKED"
  begin_load "etcd:${SERVER_ADDRESS[other]}" "$3" "${flags[1]}"
  await_load
  run "$ROW.json" "$NOKV" bench run "${BENCH_FLAGS[@]}" --html "$ROW.html" "${flags[@]}" \
    --target "$1:${SERVER_ADDRESS[ours]}" --workload "$2" --pids "${SERVER_PIDS[ours]}" \
    --vs "etcd:${SERVER_ADDRESS[other]}" --vs-workload "$3" --vs-pids "${SERVER_PIDS[other]}"
}

# One long turn, since a short one may fall between two compactions.
row_written() { row_etcd nokv txn-put raw-put 0 --seconds $((TURNS * TURN_SECONDS)); }

# row_hashed WORKLOAD: two spaces of one cluster.
row_hashed() {
  local space
  AGAINST="a plain space"
  servers_nokv ours "$NOKV" 0
  servers_spaces ours "$NOKV"
  for space in hashed plain; do
    begin_load "nokv-space:$space@${SERVER_ADDRESS[ours]}" "$1" "$KEYS"
  done
  await_load
  run "$ROW.json" "$NOKV" bench run "${BENCH_FLAGS[@]}" --html "$ROW.html" --turns "$TURNS" --seconds "$TURN_SECONDS" \
    --target "nokv-space:hashed@${SERVER_ADDRESS[ours]}" --workload "$1" --keys "$KEYS" --pids "${SERVER_PIDS[ours]}" \
    --vs "nokv-space:plain@${SERVER_ADDRESS[ours]}" --vs-pids "${SERVER_PIDS[ours]}"
}

# row_processes COUNT: puts of one key, by clients that are divided among so many processes.
row_processes() {
  AGAINST="$ETCD_NAME, raw-put"
  servers_nokv ours "$NOKV" 0
  servers_etcd other "$ETCD_DIR/etcd" 0 "$ETCD_ASKED"
  await_load
  in_turns turn_of_processes "$1"
}

turn_of_processes() {
  local process kind=nokv
  [[ $1 == ours ]] || kind=etcd
  for ((process = 1; process <= $3; process++)); do
    begin "$2.$process.json" "$NOKV" bench run "${BENCH_FLAGS[@]}" --target "$kind:${SERVER_ADDRESS[$1]}" --keys 1 \
      --seconds "$TURN_SECONDS" --workload txn-put --clients $((CLIENTS / $3)) --seed "$process" \
      --pids "${SERVER_PIDS[$1]}"
  done
}

# row_baseline WORKLOAD ROUND_TRIP_MS [KEYS]: each build is measured with its own client.
row_baseline() {
  local side keys=${3:-$KEYS}
  AGAINST="baseline, $("$BASELINE" --version)"
  for side in ours other; do
    begin_cluster "$side" "$(build_of "$side")" "$1" "$keys" "$2"
  done
  await_load
  in_turns turn_of_build "$1" "$keys"
}

row_unsplit() { REGIONS=1 row_baseline "$1" 0; }

# row_regions WORKLOAD: this build on many regions and on one.
row_regions() {
  AGAINST="one region"
  begin_cluster ours "$NOKV" "$1" "$KEYS" 0
  REGIONS=1 begin_cluster other "$NOKV" "$1" "$KEYS" 0
  await_load
  BASELINE=$NOKV in_turns turn_of_build "$1" "$KEYS"
}

# row_defaults WORKLOAD: the last third of a load as long as six turns, with default flags and with splits off.
row_defaults() {
  AGAINST="splits off"
  in_turns turn_of_new_cluster "$1"
}

turn_of_new_cluster() {
  local flags=()
  [[ $1 == ours ]] || flags=("${SERVERS_FIXED_REGIONS[@]}")
  servers_nokv "$1" "$NOKV" 0 "${flags[@]}"
  run "$2.1.json" "$NOKV" bench run --json --no-load --target "nokv:${SERVER_ADDRESS[$1]}" --pids "${SERVER_PIDS[$1]}" \
    --workload "$3" --keys "$KEYS" --value-bytes "$VALUE_BYTES" --warmup-seconds $((4 * TURN_SECONDS)) \
    --seconds $((2 * TURN_SECONDS))
  "$NOKV" regions --addr "${SERVER_ADDRESS[$1]}" >"$2.regions"
  servers_stop
}

build_of() { [[ $1 == ours ]] && echo "$NOKV" || echo "$BASELINE"; }

# With the seed of the turn before, a turn would read the keys that are still in the caches.
turn_of_build() {
  begin "$2.1.json" "$(build_of "$1")" bench run "${BENCH_FLAGS[@]}" --target "nokv:${SERVER_ADDRESS[$1]}" \
    --seconds "$TURN_SECONDS" --workload "$3" --keys "$4" --seed $((TURN + 2)) --pids "${SERVER_PIDS[$1]}"
}

readonly YCSB=(python3 -B "$NODES_LIB/bench_ycsb.py")
declare -rA YCSB_DRIVER=([ours]=tikv [other]=etcd)

# row_ycsb WORKLOAD
row_ycsb() {
  local side
  AGAINST="$ETCD_NAME, go-ycsb"
  servers_nokv ours "$NOKV" 0 "${SERVERS_FIXED_REGIONS[@]}"
  servers_split_for_ycsb ours "$NOKV" "$REGIONS"
  servers_etcd other "$ETCD_DIR/etcd" 0 "$ETCD_ASKED"
  for side in ours other; do
    [[ $1 == insert ]] ||
      begin /dev/null "${YCSB[@]}" load "$GO_YCSB" "${YCSB_DRIVER[$side]}" "${SERVER_ADDRESS[$side]}" "$YCSB_RECORDS"
  done
  await_load
  in_turns turn_of_ycsb "$1"
}

turn_of_ycsb() {
  begin "$2.1.json" "${YCSB[@]}" turn "$GO_YCSB" "${YCSB_DRIVER[$1]}" "${SERVER_ADDRESS[$1]}" "$YCSB_RECORDS" "$3" \
    "${SERVER_PIDS[$1]}" "$WARMUP_SECONDS" "$TURN_SECONDS"
}

readonly REDIS=(python3 -B "$NODES_LIB/bench_redis.py")

# row_kvrocks WORKLOAD
row_kvrocks() {
  local side
  AGAINST=$("$KVROCKS" --version | sed 's/^[^0-9]*\([0-9.]*\).*/Kvrocks \1/')
  servers_gateway ours "$NOKV"
  servers_kvrocks other "$KVROCKS"
  for side in ours other; do
    begin /dev/null "${REDIS[@]}" load "$1" "${SERVER_ADDRESS[$side]}" "$KEYS"
  done
  await_all
  in_turns turn_of_redis "$1" "$KEYS" "$KEYS"
}

# Two nodes, each with a queue. A tenth as many jobs have passed through the other's.
row_queue() {
  local fewer=$((KEYS / 10))
  AGAINST="itself after $fewer jobs"
  servers_gateway ours "$NOKV"
  servers_gateway other "$NOKV"
  begin /dev/null "${REDIS[@]}" load queue "${SERVER_ADDRESS[ours]}" "$KEYS"
  run /dev/null "${REDIS[@]}" load queue "${SERVER_ADDRESS[other]}" "$fewer"
  in_turns turn_of_redis queue "$KEYS" "$fewer"
}

turn_of_redis() {
  local size=$4
  [[ $1 == ours ]] || size=$5
  begin "$2.1.json" "${REDIS[@]}" turn "$3" "${SERVER_ADDRESS[$1]}" "$size" "${SERVER_PIDS[$1]}" "$TURN_SECONDS"
}

measure_row() {
  local words
  read -ra words <<<"${1//MANY_KEYS/$MANY_KEYS}"
  ROW=$WORKDIR/rows/${words[0]}
  say "${words[0]}"
  run "$ROW.limits.json" "$NOKV" bench limits --json --dir "$WORKDIR" --only disk --seconds 1
  "row_${words[4]}" "${words[@]:5}"
  servers_stop
  echo "${words[*]:0:4} $AGAINST" >>"$WORKDIR/rows.txt"
  python3 -B "$NODES_LIB/bench_report.py" row "$WORKDIR" "${words[0]}"
}

# Stops everything; the rows that were measured before a failure or a Ctrl+C are reported all the same.
finish() {
  local status=$? conditions="$KEYS keys in $REGIONS regions; medians of $TURNS turns of $TURN_SECONDS s"
  conditions+="; etcd's clients use: $ETCD_ASKED"
  trap '' INT TERM HUP
  exec >&3 2>&4 # a signal may have come during a function whose output is redirected
  ((${#RUNNING[@]} == 0)) || kill -TERM "${RUNNING[@]}" 2>/dev/null || true
  servers_stop || status=1
  rm -rf "$WORKDIR"/.tmp* # what an interrupted measurement of the disk leaves
  if [[ -s $WORKDIR/rows.txt ]]; then
    say "report"
    python3 -B "$NODES_LIB/bench_report.py" report "$WORKDIR" "$("$NOKV" --version)" "$conditions"
  fi
  ((status == 0)) || nodes_say "vs_etcd: did not finish (status $status); partial results: $WORKDIR"
  exit "$status"
}

choose_rows
scenario_workdir bench
mkdir "$WORKDIR/rows" "$WORKDIR/logs"
prepare_rows
NOKV=$(build_nokv release)
panics_watch "$WORKDIR/logs"
exec 3>&1 4>&2
trap 'exit 130' INT TERM HUP
trap finish EXIT
say "limits of this machine"
run "$WORKDIR/limits.json" "$NOKV" bench limits --json --dir "$WORKDIR" --seconds "$LIMIT_SECONDS" \
  ${LIMITS:+--only "$LIMITS"}
for row in "${CHOSEN[@]}"; do
  measure_row "$row"
done
