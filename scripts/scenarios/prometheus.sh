#!/usr/bin/env bash
# Prometheus scrapes three nodes and a gateway with the rules in nokv/deploy. Every expression of the alerts and of the
# Grafana dashboard must return a number, and a killed node, a nearly full disk and a skewed clock must each fire their
# own alert and no other.
set -euo pipefail

usage() {
  cat <<'END'
Usage: sudo scripts/scenarios/prometheus.sh [--speed N] [--workdir DIR] [--release]
  --speed N       divide the time for which each alert waits by N (default: 6)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/prometheus)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE runs that binary instead of building one. Requires prometheus, promtool, faketime, curl and
jq, and root to mount the disks.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
SPEED=6 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --speed SPEED --workdir WORKDIR --release PROFILE=release -- "$@"
[[ $SPEED =~ ^[1-9][0-9]*$ ]] || scenario_refuse "--speed needs a positive number"
((EUID == 0)) || scenario_refuse "mounting the small disks requires root"
for program in prometheus promtool faketime curl jq; do
  command -v "$program" >/dev/null || scenario_refuse "$program is not installed: scripts/install_check_tools.sh --long"
done
scenario_workdir prometheus
CONFIG="" NODE_COUNT=3 NODE_FLAGS=(--tls accept --backup-location "file://$WORKDIR/backups")
readonly ROOT WORKDIR PROFILE CONFIG NODE_COUNT SPEED
readonly STORES=(store-1 store-2 store-3) DEPLOY="$ROOT/nokv/deploy" PATIENCE=$((120 + 300 / SPEED))
OTHERS=() PROMETHEUS="" HTTP="" REDIS=""
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/certs.sh
source "$ROOT/scripts/lib/certs.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

nokv() { "$NOKV" "$@" "${FIND[@]}" --timeout 60 9>&-; }
fail() { echo "FAIL $*" && exit 1; }
status_of() { echo "${NODE_LISTENS[$1]##* }"; }
http() { curl --silent --show-error --fail --noproxy '*' --max-time 30 "$@"; }
query() { http "http://$PROMETHEUS/api/v1/query" --data-urlencode "query=$1"; }

clean_up() {
  local status=$? process store
  trap '' INT TERM HUP
  for process in "${OTHERS[@]}"; do nodes_end_process "$process"; done
  nodes_stop_all || status=1
  for store in "${STORES[@]}"; do umount "$WORKDIR/$store" 2>/dev/null || true; done
  exit "$status"
}

# await WHAT COMMAND…: repeats the command until it succeeds.
await() {
  local deadline=$((SECONDS + PATIENCE))
  until "${@:2}" >"$WORKDIR/awaited" 2>&1; do
    ((SECONDS < deadline)) || fail "timed out waiting for $1: $(<"$WORKDIR/awaited")"
    sleep 1
  done
}

start_cluster() {
  local store
  for store in "${STORES[@]}"; do
    mkdir -p "$WORKDIR/$store"
    mount -t tmpfs -o size=4g nokv-prometheus "$WORKDIR/$store"
  done
  nodes_open
  certs_make "$NOKV" "$WORKDIR" operator
  unset NOKV_CERTS_DIR
  nodes_start_all
  "$NOKV" gateway "${FIND[@]}" --http 127.0.0.1:0 --redis 127.0.0.1:0 >"$WORKDIR/logs/gateway.out" \
    2>"$WORKDIR/logs/gateway.log" 9>&- &
  OTHERS+=($!)
  await "the gateway" awk 'END { exit NR < 2 }' "$WORKDIR/logs/gateway.out"
  HTTP=$(sed -n 's/^ready: http listening on //p' "$WORKDIR/logs/gateway.out")
  REDIS=$(sed -n 's/^ready: redis listening on //p' "$WORKDIR/logs/gateway.out")
}

start_prometheus() {
  awk -v speed="$SPEED" 'BEGIN { ms["s"] = 1e3; ms["m"] = 6e4; ms["h"] = 36e5; ms["d"] = 864e5 }
    $1 == "for:" { sub(/for: .*/, sprintf("for: %dms", $2 * ms[substr($2, length($2))] / speed)) } { print }' \
    "$DEPLOY/prometheus/nokv.rules.yml" >"$WORKDIR/rules.yml"
  cat >"$WORKDIR/prometheus.yml" <<END
global: { scrape_interval: 2s, evaluation_interval: 2s }
rule_files: [rules.yml]
scrape_configs:
  - job_name: nokv
    static_configs: [{ targets: ["$(status_of store-1)", "$(status_of store-2)", "$(status_of store-3)"] }]
  - job_name: nokv-gateway
    static_configs: [{ targets: ["$HTTP"] }]
END
  prometheus --config.file "$WORKDIR/prometheus.yml" --storage.tsdb.path "$WORKDIR/series" \
    --web.listen-address 127.0.0.1:0 >"$WORKDIR/logs/prometheus.out" 2>&1 9>&- &
  OTHERS+=($!)
  await Prometheus grep -q 'Server is ready' "$WORKDIR/logs/prometheus.out"
  await "its address" grep -q 'Listening on' "$WORKDIR/logs/prometheus.out"
  PROMETHEUS=$(sed -n 's/.*Listening on.* address=\([0-9.:]*\).*/\1/p' "$WORKDIR/logs/prometheus.out")
}

# One request of each kind that a panel shows.
load() {
  http --request PUT --data 1 "http://$HTTP/kv/a" && http "http://$HTTP/kv/a"
  { printf 'SET a 1\r\nGET a\r\nQUIT\r\n' >&3 && timeout 30 cat <&3; } 3<>"/dev/tcp/${REDIS%:*}/${REDIS#*:}"
}

# Each alert's expression without its threshold, and each panel's with its variables filled in; one on a line.
list_expressions() {
  http "http://$PROMETHEUS/api/v1/rules" |
    jq --raw-output '.data.groups[].rules[].query | sub(" (==|>=|>|<) [0-9.]+$"; "")' >"$WORKDIR/alerts"
  jq --raw-output '.panels[].targets[]?.expr | gsub("\\$job"; "nokv") | gsub("\\$instance"; ".*")
    | gsub("\\$__rate_interval"; "1m")' "$DEPLOY/grafana/nokv.json" >"$WORKDIR/panels"
  [[ -s $WORKDIR/alerts && -s $WORKDIR/panels ]] || fail "there are no expressions"
  # Only a cluster with a standby has this metric; nokv/tests/operating/standby_node.rs checks it.
  sed -i /nokv_placement_replication_lag_seconds/d "$WORKDIR/alerts" "$WORKDIR/panels"
  cat "$WORKDIR/alerts" "$WORKDIR/panels" >"$WORKDIR/empty"
}

# Prints the expressions that have not returned a number yet, and fails if there are any.
all_return_numbers() {
  local expression left=()
  load >/dev/null
  while read -r expression; do
    [[ $(query "$expression" | jq 'any(.data.result[]; .value[1] != "NaN")') == true ]] || left+=("$expression")
  done <"$WORKDIR/empty"
  ((${#left[@]} == 0)) || { printf '%s\n' "${left[@]}" | tee "$WORKDIR/empty" && return 1; }
}

# The alerts in the result of a query, each with its instance.
alerts_in() { query "$1" | jq --raw-output '[.data.result[].metric | "\(.alertname) \(.instance)"] | unique[]'; }

# NokvClusterProblem accompanies the others.
readonly SPECIFIC='ALERTS{alertstate="firing", alertname!="NokvClusterProblem"}'

problem_fires() { [[ -n $(alerts_in "ALERTS{alertstate=\"firing\", check=\"$1\"}") ]]; }

firing_is() {
  local firing
  firing=$(alerts_in "${2:-$SPECIFIC}") && echo "firing: $firing" && [[ $firing == "$1" ]]
}

# provoke ALERT STORE FAULT REPAIR [CHECK]: from the fault until it is resolved, this alert and no other specific one
# fires, and NokvClusterProblem does for CHECK.
provoke() {
  local expected began=$SECONDS fired
  expected="$1 $(status_of "$2")"
  "$3" "$2"
  await "$expected alone" firing_is "$expected"
  echo "firing after $((SECONDS - began)) s: $expected"
  [[ -z ${5:-} ]] || await "the problem $5" problem_fires "$5"
  "$4" "$2"
  await "$1 to resolve" firing_is "" 'ALERTS{alertstate="firing"}'
  fired=$(alerts_in "max_over_time(${SPECIFIC}[$((SECONDS - began))s])")
  [[ $fired == "$expected" ]] || fail "other alerts have fired: $fired"
  echo "resolved, and no other alert has fired"
  # The last sample of this alert must not fall into the range of the next.
  sleep 3
}

# The node's wall clock follows the file `clock` from now on.
restart_with_fake_clock() {
  correct_clock
  LD_PRELOAD=$(faketime -m -f +0 printenv LD_PRELOAD) FAKETIME_TIMESTAMP_FILE="$WORKDIR/clock" \
    FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0 nodes_start "$1"
  nodes_wait_ready "$1" 120
}

correct_clock() { echo +0 >"$WORKDIR/clock"; }
skew_clock() { echo +1 >"$WORKDIR/clock"; }
free_disk() { rm "$WORKDIR/$1/ballast" && mount -o remount,size=4g "$WORKDIR/$1"; }

# Leaves 4 % free, on a disk that is made small first.
fill_disk() {
  local used_mib
  used_mib=$(df --output=used -BM "$WORKDIR/$1" | tr -dc 0-9)
  mount -o "remount,size=$((used_mib + 300))m" "$WORKDIR/$1"
  fallocate --length "$((300 - (used_mib + 300) / 25))M" "$WORKDIR/$1/ballast"
}

main() {
  NOKV=$(build_nokv "$PROFILE")
  say "The rules and their tests"
  promtool check rules "$DEPLOY/prometheus/nokv.rules.yml"
  promtool test rules "$DEPLOY/prometheus/nokv.rules.test.yml"
  trap clean_up EXIT
  trap 'exit 130' INT TERM HUP
  say "Three nodes and a gateway are scraped"
  start_cluster
  start_prometheus
  nokv snapshot create kept >/dev/null
  nokv backup create >/dev/null
  list_expressions
  await "these expressions" all_return_numbers
  echo "$(wc -l <"$WORKDIR/alerts") expressions of alerts and $(wc -l <"$WORKDIR/panels") of panels return numbers"
  await "a healthy cluster" nokv cluster status
  [[ -z $(alerts_in 'max_over_time(ALERTS{alertstate="firing"}[1h])') ]] || fail "a healthy cluster has fired an alert"
  echo "no alert has fired"
  say "A node is killed"
  provoke NokvNodeDown store-3 nodes_kill restart_with_fake_clock stores
  say "A disk is nearly full"
  provoke NokvDiskAlmostFull store-2 fill_disk free_disk
  say "A clock is one second ahead"
  provoke NokvClockSkew store-3 skew_clock correct_clock
}

main
