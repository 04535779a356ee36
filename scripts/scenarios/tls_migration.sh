#!/usr/bin/env bash
# Moves a running cluster of three nodes from plain text to TLS and back, as docs/security.md says: one node restarted
# at a time, under a transactional load whose clients move as well. Ends with status 0 only if all that was acknowledged
# is there, no move took the quorum away, and no connection was left without TLS. Runs on ports and in a directory of
# its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/tls_migration.sh [--seconds N] [--workdir DIR] [--release]
  --seconds N     duration of the load in each of the four steps (default: 45)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/tls-migration)
  --release       build with full optimisation (default: the test profile)
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
SECONDS_OF_LOAD=45 WORKDIR="" PROFILE=dev SEED=1
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --seconds SECONDS_OF_LOAD --workdir WORKDIR --release PROFILE=release -- "$@"
scenario_workdir tls-migration
CONFIG="" STANZAS="$WORKDIR/stanzas" LEDGER="$WORKDIR/ledger" EVENTS="$WORKDIR/events" CERTS="$WORKDIR/certs"
NODE_COUNT=3 NODE_FLAGS=()
readonly BASE_FLAGS=(--min-free-percent 0 --block-cache-mib 32 --write-buffer-mib 8)
# Longest time without a commit: an election and its consequences, on a machine that does other things, too. The
# quorum must be there all the time.
readonly PAUSE_MS_MAX=8000
readonly ROOT WORKDIR PROFILE CONFIG STANZAS LEDGER EVENTS CERTS SEED SECONDS_OF_LOAD NODE_COUNT
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/certs.sh
source "$ROOT/scripts/lib/certs.sh"
# shellcheck source=scripts/lib/load.sh
source "$ROOT/scripts/lib/load.sh"

# Open connections of a node's gRPC port without TLS, by its own metrics.
plain_connections() {
  local page
  page=$(curl -s --cacert "$CERTS/ca.crt" --cert "$CERTS/client.me.crt" --key "$CERTS/client.me.key" \
    "https://${NODE_LISTENS[$1]##* }/metrics")
  sed -n 's/^nokv_connections{port="grpc",tls="no"} //p' <<<"$page"
}

# Every connection must be encrypted within the minute after which those that are not try it again.
wait_until_all_encrypted() {
  local name plain deadline=$((SECONDS + 90))
  for name in "${NODES[@]}"; do
    until plain=$(plain_connections "$name") && [[ $plain == 0 ]]; do
      ((SECONDS < deadline)) || { echo "$name still has $plain connections without TLS" && return 1; }
      sleep 1
    done
  done
  echo "no connection is left without TLS"
}

restart_each_with() {
  local name
  for name in "${NODES[@]}"; do
    event "restarting $name with: $*"
    nodes_end_process "${NODE_PID[$name]}"
    wait "${NODE_PID[$name]}" 2>/dev/null || true
    nodes_forget "$name"
    NODE_FLAGS=("${BASE_FLAGS[@]}" "$@")
    nodes_start "$name"
    nodes_wait_ready "$name" 60
    nodes_wait_leaders 60 >/dev/null
  done
}

# move PART WHAT FLAG…: one of the four moves, under its part of the load.
move() {
  local part=$1 load before
  before=$(wc -l <"$LEDGER")
  say "$2"
  loader load --part "$part/4" --seconds "$SECONDS_OF_LOAD" 9>&- &
  load=$!
  # The load reads its data first.
  until (($(wc -l <"$LEDGER") > before)); do
    nodes_alive "$load" || return 1
    sleep 0.1
  done
  restart_each_with "${@:3}"
  wait "$load"
}

with_certificates() { export NOKV_CERTS_DIR=$CERTS; }
without_certificates() { unset NOKV_CERTS_DIR; }

judge() {
  say "all acknowledged writes must be present"
  loader verify
  python3 - "$LEDGER" "$PAUSE_MS_MAX" <<'END'
import sys
from collections import Counter

with open(sys.argv[1], encoding="utf-8") as ledger:
    ends = [line.split() for line in ledger]
print("transactions:", dict(Counter(end[1] for end in ends)))
pause = 0
for part in range(4):
    # Between two parts nobody writes.
    numbers = range(len(ends) * part // 4, len(ends) * (part + 1) // 4)
    times = sorted(int(end[0]) for end in ends if end[1] == "acknowledged" and int(end[2]) in numbers)
    pause = max(pause, *(after - before for before, after in zip(times, times[1:])))
print(f"longest time without a commit: {pause} ms")
sys.exit(0 if pause <= int(sys.argv[2]) else "the quorum was lost")
END
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  nodes_stop_all || status=1
  if ((status == 0)); then
    rm -rf "$WORKDIR"/store-* "$STANZAS"
    say "all checks passed in $SECONDS s; ledger and logs: $WORKDIR"
  else
    say "FAILED; data, ledger and logs: $WORKDIR"
  fi
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
LOADER=$(build_example "$PROFILE" recovery_load)
collect_stanzas
certs_make "$NOKV" "$WORKDIR" me
without_certificates
touch "$LEDGER"
NODE_FLAGS=("${BASE_FLAGS[@]}")
nodes_open
nodes_start_all
move 0 "plaintext → accept; clients without certificates" --certs-dir "$CERTS" --tls accept
with_certificates
wait_until_all_encrypted
move 1 "accept → require; clients with certificates" --certs-dir "$CERTS"
move 2 "require → accept; clients with certificates" --certs-dir "$CERTS" --tls accept
without_certificates
move 3 "accept → plaintext; clients without certificates"
nodes_wait_leaders 60
judge
