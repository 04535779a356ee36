#!/usr/bin/env bash
# Changes the settings of five nodes under a load of transactions: replicas from 3 to 5, which then survive the loss of
# two nodes, and back; gc-life down, so that an old version goes, and up, so that one stays. Every acknowledged
# transaction must be there afterwards. Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/settings.sh [--seconds N] [--keys N] [--workdir DIR] [--release]
  --seconds N     duration of the load, which must outlast the changes (default: 240)
  --keys N        keys to write in that time, 50 in a transaction (default: 20000)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/settings)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
SECONDS_OF_LOAD=240 KEYS=20000 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --seconds SECONDS_OF_LOAD --keys KEYS --workdir WORKDIR --release PROFILE=release -- "$@"
scenario_workdir settings
CONFIG="" NODE_COUNT=3 NODE_SPARES=2 LOADER_PID=""
NODE_FLAGS=(--min-free-percent 0 --region-min-mib 0 --block-cache-mib 32 --write-buffer-mib 8)
readonly ROOT WORKDIR PROFILE CONFIG STANZAS="$WORKDIR/stanzas" LEDGER="$WORKDIR/ledger" EVENTS="$WORKDIR/events"
readonly WAIT_SECONDS=120 SHORT_LIFE=10
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/load.sh
source "$ROOT/scripts/lib/load.sh"

fail() { echo "$*" >&2 && return 1; }
nokv() { "$NOKV" "$@" "${FIND[@]}" --timeout 30 9>&-; }
shown() { printf '$ nokv %s\n' "$*" && nokv "$@"; }

# await WHAT COMMAND…: repeats the command until it succeeds.
await() {
  local began=$SECONDS
  until "${@:2}" >"$WORKDIR/logs/last" 2>&1; do
    ((SECONDS < began + WAIT_SECONDS)) || fail "not within $WAIT_SECONDS s: $1: $(<"$WORKDIR/logs/last")"
    sleep 0.5
  done
  printf '%s after %s s\n' "$1" "$((SECONDS - began))"
}

# Succeeds if every region has so many replicas and placement so many members, and nothing is wrong.
has_replicas() {
  nokv cluster status --json | python3 -c 'import json, sys
status, wanted = json.load(sys.stdin), int(sys.argv[1])
print(status)
peers = sum(store["peers"] for store in status["stores"])
sys.exit(peers != wanted * status["regions"] or len(status["placement"]["member_store_ids"]) != wanted)' "$1"
}

# Writes two versions of a key, and prints the timestamp of the first.
overwritten() {
  nokv put "$1" old --json | python3 -c 'import json, sys; print(json.load(sys.stdin)["commit_ts"])'
  nokv put "$1" new >/dev/null
}

is_collected() { [[ $(nokv get "$1" --at "$2" --json 2>&1) == *snapshot_too_old* ]]; }
is_kept() { [[ $(nokv get "$1" --at "$2") == old ]] || fail "the old version of $1 is gone"; }
acknowledged() { grep -c ' acknowledged ' "$LEDGER" || true; }
has_member_event() { [[ $(nokv cluster events --kind placement) == *"members changed to stores $1"* ]]; }
has_acknowledged() { (($(acknowledged) >= $1)); }

replicas() {
  local name
  say "replicas from 3 to 5"
  shown cluster set replicas 5
  await "five replicas of every region" has_replicas 5
  # The leader records it up to a second after the change, and not at all if it is killed first.
  await "the event of five members" has_member_event "1, 2, 3, 4, 5"
  for name in store-1 store-2; do nodes_kill "$name"; done
  await "20 more transactions without stores 1 and 2" has_acknowledged $(($(acknowledged) + 20))
  for name in store-1 store-2; do nodes_start "$name" && nodes_wait_ready "$name" 60; done
  await "both are back" has_replicas 5
  shown cluster set replicas 3
  await "three replicas of every region" has_replicas 3
}

retention() {
  local at
  say "gc-life down and up"
  is_kept first "$FIRST_TS"
  shown cluster set gc-life "${SHORT_LIFE}s"
  await "the old version is collected" is_collected first "$FIRST_TS"
  shown cluster set gc-life 1h
  at=$(overwritten second)
  # With the short retention it would be gone after this time.
  sleep $((SHORT_LIFE * 5 / 2))
  is_kept second "$at"
  echo "a version that was overwritten $((SHORT_LIFE * 5 / 2)) s ago is still readable"
}

# The change itself is logged as a warning.
log_level() {
  say "the log level of store 3"
  shown store set 3 log-level error
  shown store set 3 log-level default
  await "the second change is logged" grep 'changed a store setting.*to: info' "$WORKDIR/logs/store-3.log"
  [[ $(grep -c 'changed a store setting' "$WORKDIR/logs/store-3.log") == 1 ]] || fail "a warning passed level error"
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  [[ -z $LOADER_PID ]] || kill "$LOADER_PID" 2>/dev/null || true
  nodes_stop_all || status=1
  ((status != 0)) || rm -rf "$WORKDIR"/store-*
  say "$( ((status == 0)) && echo "every check held" || echo FAILED) in $SECONDS s; logs: $WORKDIR"
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
LOADER=$(build_example "$PROFILE" recovery_load)
nodes_open
nodes_start_all >/dev/null
for name in store-4 store-5; do nodes_start "$name" && nodes_wait_ready "$name" 60; done
FIND=(--addr "$(for name in "${NODES[@]}"; do echo "${NODE_LISTENS[$name]%% *}"; done | paste -sd,)")
nokv region split 1 g n t >/dev/null
await "three replicas of every region" has_replicas 3
FIRST_TS=$(overwritten first)

collect_stanzas >/dev/null
awk -v RS= -v ORS='\n\n' -v keys="$KEYS" 'NR <= keys' "$STANZAS" >"$STANZAS.part" && mv "$STANZAS.part" "$STANZAS"
"$LOADER" load --seconds "$SECONDS_OF_LOAD" "${FIND[@]}" --stanzas "$STANZAS" --ledger "$LEDGER" 9>&- &
LOADER_PID=$!
await "the load runs" has_acknowledged 20
replicas
retention
nodes_alive "$LOADER_PID" || fail "the load ended before the changes: raise --seconds"
log_level
wait "$LOADER_PID"
LOADER_PID=""

say "what is left"
# The loader accepts no keys but its own.
for key in first second; do nokv delete "$key" >/dev/null; done
loader verify
shown cluster settings
shown cluster events --kind setting,store,placement
[[ $(nokv cluster events --kind setting | grep -c ' changed from ') == 6 ]] || fail "six changes are expected as events"
(($(nokv cluster events --kind placement | grep -c 'members changed') >= 2)) || fail "a change of members has no event"
