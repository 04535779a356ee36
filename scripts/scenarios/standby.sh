#!/usr/bin/env bash
# Two clusters of three nodes, far apart, operated as docs/replication.md says: lag at a quarter of the peak write rate,
# catch-up after a partition, a switchover and back. Ends with 0 only if the lag stays below its limit, both clusters
# have the same data after each stage, and no acknowledged write is missing.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/standby.sh [OPTION...]
  --round-trip MS   round trip between the sites (default: 50)
  --seconds N       duration of each measurement of the lag (default: 30)
  --partition N     seconds of partition, under load (default: 300)
  --lag-max MS      highest lag that passes (default: 3000)
  --keys N          keys that the load writes, up to 90000 (default: 50000)
  --workdir DIR     working directory, new or empty (default: a new one under artifacts/standby)
  --release         build with full optimisation (default: the test profile)
Needs jq. Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" PROFILE=dev ROUND_TRIP=50 DURATION=30 PARTITION=300 LAG_MAX=3000 KEYS=50000 NODE_FLAGS=() CLIENT_FLAGS=()
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --round-trip ROUND_TRIP --seconds DURATION --partition PARTITION --lag-max LAG_MAX --keys KEYS \
  --workdir WORKDIR --release PROFILE=release -- "$@"
# shellcheck source=scripts/lib/restore_nodes.sh
source "$ROOT/scripts/lib/restore_nodes.sh"
declare -rA SITE=([east]="127.0.0.1:20161,127.0.0.1:20162,127.0.0.1:20163"
  [west]="127.0.0.1:20164,127.0.0.1:20165,127.0.0.1:20166")

# at SITE COMMAND…: runs nokv within a site, on its cluster.
at() { "./nokv-$1" "${@:2}" --addr "${SITE[$1]}"; }
# across PRIMARY STANDBY COMMAND…: becomes `nokv replication` in the east, whose connections to the west are delayed.
across() { exec ./nokv-east replication "${@:3}" --addr "${SITE[$1]}" --peer-addr "${SITE[$2]}"; }
# A field of the JSON on standard input. jq 1.6 rounds timestamps.
number() { grep -o "\"$1\": *[0-9]*" | grep -o '[0-9]*$'; }
status() { at "$1" replication status --json | number "$2"; }
now_ms() { date +%s%3N; }
# load SITE FLAG…: becomes the load.
load() { exec "./nokv-$1" bench run --target "nokv:${SITE[$1]%%,*}" --workload txn-put --keys "$KEYS" "${@:2}"; }

start_site() {
  local node members="" first=$2
  for node in 0 1 2; do members+="${members:+,}$((node + 1))=127.0.0.1:2016$((first + node))"; done
  for node in 0 1 2; do
    "./nokv-$1" serve --workdir "store-$((first + node))" --addr "127.0.0.1:2016$((first + node))" \
      --store-id "$((node + 1))" --initial-cluster "$members" --min-free-percent 0 --block-cache-mib 64 \
      >"store-$((first + node)).out" 2>"store-$((first + node)).log" &
    PID[$((first + node))]=$!
  done
  has_version() { at "$1" cluster upgrade status --json | jq -e '.cluster_version != "0.2"' && at "$1" regions; }
  eventually has_version "$1"
}

start_load() {
  (load "$1" --no-load --rate "$RATE" --warmup-seconds 0 --seconds 36000) >>load.log 2>&1 &
  PID[load]=$!
}

# measure_lag PRIMARY: by the primary's status, which includes the way back of the confirmation.
measure_lag() {
  local end=$((SECONDS + DURATION)) lags
  mapfile -t lags < <(while ((SECONDS < end)); do status "$1" lag_ms && sleep 0.3; done | sort -n)
  kill -0 "${PID[load]}" || fail "the load has ended: see load.log"
  echo "lag at $RATE writes/s: median ${lags[${#lags[@]} / 2]} ms, maximum ${lags[-1]} ms, of ${#lags[@]} samples"
  ((lags[-1] < LAG_MAX)) || fail "the lag reached ${lags[-1]} ms"
}

# compare PRIMARY STANDBY: all data, at a timestamp of the present.
compare() {
  local moment site
  moment=$(at "$1" put compared "$RANDOM" --json | number commit_ts)
  has_reached() { (($(status "$1" resolved_ts) >= moment)); }
  eventually has_reached "$2"
  for site in "$1" "$2"; do at "$site" scan --at "$moment" --limit 100000 >"$site.txt"; done
  cmp east.txt west.txt || fail "the clusters differ at $moment"
  (($(wc -l <east.txt) > KEYS)) || fail "keys are missing at $moment"
  echo "both clusters have the same $(wc -l <east.txt) keys"
}

# Writes numbered keys to whichever cluster accepts them, and notes when one does.
write_anywhere() {
  local count=0 site
  while :; do
    for site in east west; do
      ! at "$site" put "written/$((++count))" "$site" >/dev/null 2>&1 || echo "written/$count $site $(now_ms)"
    done
    sleep 0.02
  done
}

# switch_over PRIMARY STANDBY
switch_over() {
  write_anywhere >acknowledged.txt &
  PID[writer]=$!
  eventually grep -q " $1 " acknowledged.txt
  (across "$1" "$2" switchover)
  eventually grep -q " $2 " acknowledged.txt
  kill_process writer
  [[ $(cut -d' ' -f2 acknowledged.txt | uniq | paste -s) == "$1"$'\t'"$2" ]] || fail "both clusters accepted writes"
  awk -v to="$2" '$2 == to {print "writes were refused for at most", $3 - last, "ms"; exit} {last = $3}' \
    acknowledged.txt
  compare "$2" "$1"
  awk '{print $1 "\t" $2}' acknowledged.txt | grep -vxFf "$2.txt" && fail "these acknowledged writes are missing"
  echo "all $(wc -l <acknowledged.txt) acknowledged writes are there"
}

say "two sites, $ROUND_TRIP ms apart"
unshare -n sh -c 'ip link set lo up && echo ready: && exec sleep infinity' >west.out &
PID[west]=$!
eventually grep -q ^ready: west.out
ln -s "$NOKV_BIN" nokv-east
printf '#!/bin/sh\nexec nsenter --net=/proc/%s/ns/net "%s" "$@"\n' "${PID[west]}" "$NOKV_BIN" >nokv-west
chmod +x nokv-west
python3 -B "$ROOT/scripts/lib/site_link.py" "${PID[west]}" "$ROUND_TRIP" 20164 20165 20166 >link.out &
PID[link]=$!
eventually grep -q ^ready: link.out
start_site east 1
start_site west 4

say "peak write rate, without a standby"
PEAK=$( (load east --seconds 10 --json) | jq '[.. | .per_second? | numbers][0] | floor')
RATE=$((PEAK / 4))
echo "$PEAK writes/s"

say "initial copy, under load"
start_load east
began=$(now_ms)
(across east west start) >replicator.log 2>&1 &
PID[replicator]=$!
eventually grep -q ^streaming: replicator.log
echo "copied in $(($(now_ms) - began)) ms"
compare east west
at west put refused 1 2>refusal.txt && fail "the standby accepted a write"
grep -q standby refusal.txt || fail "$(cat refusal.txt)"

say "from east to west"
measure_lag east

say "a partition of $PARTITION s, under load"
kill -STOP "${PID[link]}"
sleep "$PARTITION"
lag=$(status west lag_ms)
echo "lag: $lag ms"
((lag >= PARTITION * 1000 - 5000)) || fail "the standby's lag does not show the partition"
kill -CONT "${PID[link]}"
began=$(now_ms)
has_caught_up() { (($(status east lag_ms) < LAG_MAX)); }
eventually has_caught_up
echo "caught up in $(($(now_ms) - began)) ms;" \
  "peak memory of the replicator: $(awk '/^VmHWM/ {print int($2 / 1024)}' "/proc/${PID[replicator]}/status") MiB"
kill -0 "${PID[load]}" || fail "the load has ended: see load.log"
compare east west
kill_process load

say "switchover to the west"
switch_over east west

say "from west to east"
start_load west
measure_lag west
kill_process load

say "switchover back"
switch_over west east
panics_check
say "passed"
