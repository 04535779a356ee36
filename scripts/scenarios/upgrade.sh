#!/usr/bin/env bash
# Upgrades three nodes with 100 regions under load, as docs/upgrades.md describes: node by node, back, up again, finish.
# The load is transactions with a ledger, raw writes by both binaries, and region splits. Exits with 0 only if every
# acknowledged write is there, no operation failed except during a leader change, the old binary is then refused, and
# a backup schedule, a log backup, a standby and an unfinished restore of the old release all go on. A gateway
# with an open Redis connection and a change feed, both of the old release, run throughout and must miss nothing.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/upgrade.sh OLD NEW [--seconds N] [--no-restore] [--workdir DIR]
  OLD, NEW        the nokv binaries of the previous release and of the new one
  --seconds N     duration of the load for each of the ten steps (default: 10)
  --no-restore    leave out the unfinished restore
  --workdir DIR   new or empty (default: a new one under artifacts/upgrade)
Needs jq. Environment: with NOKV_BIN=FILE nothing is built; the load is examples/recovery_load beside that file.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
SECONDS_OF_LOAD=10 WORKDIR="" SEED=1 WITH_RESTORE=1
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
[[ ${1:-} != -h && ${1:-} != --help ]] || { usage && exit 0; }
[[ -x ${1:-} && -x ${2:-} ]] || scenario_refuse "the first two arguments must be nokv binaries; see --help"
OLD=$(realpath "$1") NEW=$(realpath "$2")
scenario_arguments --seconds SECONDS_OF_LOAD --no-restore WITH_RESTORE=0 --workdir WORKDIR -- "${@:3}"
scenario_workdir upgrade
CONFIG="" STANZAS="$WORKDIR/stanzas" LEDGER="$WORKDIR/ledger" EVENTS="$WORKDIR/events" RAW="$WORKDIR/raw"
REDIS="$WORKDIR/redis"
NODE_COUNT=3 NODE_SPARES=3 NODE_FLAGS=(--min-free-percent 0 --block-cache-mib 32 --write-buffer-mib 8)
NODE_FLAGS+=(--backup-location "file://$WORKDIR/backups")
PART=0 LOAD_PID="" RAW_PID=""
# A leader change ends at most this long after a node has stopped, on a busy machine.
readonly LEADER_CHANGE_MS=8000 PARTS=10
readonly ROOT OLD NEW WORKDIR CONFIG STANZAS LEDGER EVENTS RAW REDIS SEED SECONDS_OF_LOAD NODE_COUNT NODE_SPARES
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/load.sh
source "$ROOT/scripts/lib/load.sh"
# shellcheck source=scripts/lib/upgrade_jobs.sh
source "$ROOT/scripts/lib/upgrade_jobs.sh"
# shellcheck source=scripts/lib/upgrade_clients.sh
source "$ROOT/scripts/lib/upgrade_clients.sh"

fail() { echo "FAILED: $*" >&2 && exit 1; }
cluster() { "$NEW" cluster "$@" "${FIND[@]}"; }
checksums() { (cd "$1" && find . -type f -print0 | sort -z | xargs -0 cksum); }

# Writes raw keys until the file `stop` exists. Lines of $RAW: unix milliseconds, outcome, key.
write_raw_keys() {
  local count=0 outcome binaries=("$OLD" "$NEW")
  until [[ -e $WORKDIR/stop ]]; do
    count=$((count + 1)) outcome=acknowledged
    "${binaries[count % 2]}" put --raw "raw-$count" "value-$count" "${FIND[@]}" >/dev/null 2>>"$RAW.log" ||
      outcome=failed
    echo "$(now_ms) $outcome raw-$count" >>"$RAW"
    sleep 0.1
  done
}

# split_at KEY…: the keys are in one region.
split_at() {
  # The lookup fails while a leader is being transferred.
  eventually "$NEW" locate "$1" "${FIND[@]}" --json
  "$NEW" region split "$(number region_id <"$WORKDIR/answer")" "$@" "${FIND[@]}" >/dev/null
}

# under_load COMMAND…: runs it during the next part of the load.
under_load() {
  local before
  before=$(wc -l <"$LEDGER")
  loader load --part "$PART/$PARTS" --seconds "$SECONDS_OF_LOAD" >/dev/null 9>&- &
  LOAD_PID=$!
  until (($(wc -l <"$LEDGER") > before)); do
    nodes_alive "$LOAD_PID" || fail "the load ended without a commit"
    sleep 0.1
  done
  "$@"
  nodes_wait_leaders 60 >/dev/null
  split_at "key-$PART"
  wait "$LOAD_PID"
  PART=$((PART + 1)) LOAD_PID=""
  jobs_check
}

# stop_node NAME SIGNAL
stop_node() {
  local pid=${NODE_PID[$1]}
  event "stopping $1 with SIG$2"
  kill "-$2" "$pid"
  nodes_await_end "$pid"
  wait "$pid" 2>/dev/null || [[ $2 == KILL ]] || fail "$1 did not shut down cleanly"
  nodes_forget "$1"
  event "stopped $1" >/dev/null
}

# start_node NAME BINARY
start_node() {
  NOKV=$2 nodes_start "$1"
  nodes_wait_ready "$1" 120
}

# restart NAME BINARY SIGNAL
restart() {
  "$NEW" store can-stop "${1#store-}" --wait 120 "${FIND[@]}" >/dev/null
  stop_node "$1" "$3"
  start_node "$1" "$2"
}

expect_refused_finish() {
  local markers
  markers=$(cat "$WORKDIR"/store-?/NOKV)
  ! cluster upgrade finish 2>&1 || fail "the upgrade was finished although $1"
  [[ $(cat "$WORKDIR"/store-?/NOKV) == "$markers" ]] || fail "a refused finish closed a directory to the old binary"
}

finish_upgrade() {
  local deadline=$((SECONDS + 60))
  # The last node may not have registered yet.
  until cluster upgrade finish; do
    ((SECONDS < deadline)) || fail "the upgrade cannot be finished"
    sleep 1
  done
}

# expect_old_refused NAME TEXT
expect_old_refused() {
  local command output
  mapfile -t command <<<"$(NOKV=$OLD nodes_command "$1")"
  ! output=$(timeout 60 "${command[@]}" 2>&1 9>&-) || fail "the old binary ran as $1"
  tail -n 1 <<<"$output"
  grep -q "$2" <<<"$output" || fail "the old binary was not refused with \"$2\""
}

verify_raw_keys() {
  local missing
  "$NEW" scan --raw --limit 100000 "${FIND[@]}" | sort >"$RAW.found"
  missing=$(awk '$2 == "acknowledged" { print $3 "\tvalue-" substr($3, 5) }' "$RAW" | sort | comm -23 - "$RAW.found")
  [[ -z $missing ]] || fail "acknowledged raw keys are missing: $missing"
}

# Every failed operation must have ended between the stop of a node and the end of the leader change.
verify_failures() {
  awk -v slack="$LEADER_CHANGE_MS" '
    FILENAME == ARGV[1] { if ($2 == "stopping") from[++stops] = $1; if ($2 == "stopped") to[stops] = $1 + slack; next }
    { kind = FILENAME == ARGV[2] ? "transactions" : FILENAME == ARGV[3] ? "raw writes" : "Redis writes" }
    { all[kind]++ }
    $2 != "acknowledged" {
      failed[kind]++; excused = 0
      for (stop = 1; stop <= stops; stop++) if ($1 >= from[stop] && $1 <= to[stop]) excused = 1
      if (!excused) { print "failed outside a leader change: " $0; wrong = 1 }
    }
    END { for (kind in all) print kind ": " all[kind] ", of which " failed[kind] + 0 " failed"; exit wrong }
  ' "$EVENTS" "$LEDGER" "$RAW" "$REDIS"
}

clean_up() {
  local status=$?
  trap '' INT TERM HUP
  touch "$WORKDIR/stop"
  nodes_stop_all || status=1
  for pid in $RAW_PID $REDIS_PID $LOAD_PID; do wait "$pid" || true; done
  if ((status == 0)); then
    rm -rf "$WORKDIR"/store-* "$WORKDIR"/{backups,expected} "$STANZAS"
    say "all checks passed in $SECONDS s; ledger and logs: $WORKDIR"
  else
    say "FAILED; data, ledger and logs: $WORKDIR"
  fi
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap clean_up EXIT
LOADER=$(build_example dev recovery_load)
awk 'BEGIN { for (key = 0; key < 30000; key++) printf "Package: key-%d\nVersion: 1\nSize: %0300d\n\n", key, key }' \
  >"$STANZAS"
touch "$LEDGER" "$RAW"
NOKV=$OLD
nodes_open
nodes_start_all >/dev/null
# A rolling upgrade begins at the cluster version of the old release.
finish_upgrade
NOKV=$NEW
mkdir -p "$WORKDIR/backups"
split_at key-{100..991..9}
jobs_begin
clients_begin
write_raw_keys 9>&- &
RAW_PID=$!

say "upgrade, node by node"
under_load restart store-1 "$NEW" TERM
cluster upgrade status
expect_refused_finish "two nodes are old"
jobs_use "$NEW"
under_load restart store-2 "$NEW" TERM
under_load restart store-3 "$NEW" TERM
cluster upgrade status

say "downgrade"
under_load restart store-3 "$OLD" TERM
expect_refused_finish "store 3 was downgraded"
jobs_use "$OLD"
under_load restart store-2 "$OLD" KILL
under_load restart store-1 "$OLD" TERM

say "upgrade again"
under_load restart store-1 "$NEW" TERM
jobs_use "$NEW"
under_load restart store-2 "$NEW" KILL
under_load restart store-3 "$NEW" TERM

say "finish: refused while a node is down"
"$NEW" store can-stop 3 --wait 120 "${FIND[@]}" >/dev/null
stop_node store-3 TERM
expect_refused_finish "store 3 is down"
start_node store-3 "$NEW"
under_load finish_upgrade
cluster upgrade status

say "the old binary is refused: on a directory, which stays unchanged, and as a new node"
"$NEW" store can-stop 3 --wait 120 "${FIND[@]}" >/dev/null
stop_node store-3 TERM
BEFORE=$(checksums "$WORKDIR/store-3")
expect_old_refused store-3 "requires NoKV"
[[ $(checksums "$WORKDIR/store-3") == "$BEFORE" ]] || fail "the old binary changed the directory"
"$NEW" db check --dir "$WORKDIR/store-3" >/dev/null
start_node store-3 "$NEW"
expect_old_refused store-4 "older than cluster version"

say "the clients of the old release are still connected"
touch "$WORKDIR/stop"
wait "$RAW_PID"
RAW_PID=""
clients_verify

say "the jobs go on"
jobs_verify

say "every acknowledged write must be there"
echo "regions: $(($(nodes_wait_leaders 60 | wc -l) - 1))"
loader verify
verify_raw_keys
verify_failures
