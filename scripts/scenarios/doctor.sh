#!/usr/bin/env bash
# Provokes five faults in a cluster of three nodes: replicas in one zone, an old backup, a held safe point, a skewed
# clock and a stalled disk. Ends with 0 only if `nokv doctor` names each with a remedy, and not before it is provoked or
# after it is cured.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/doctor.sh [--workdir DIR] [--release]
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/doctor)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE runs that binary instead of building one. Needs jq and a C compiler.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --workdir WORKDIR --release PROFILE=release -- "$@"
scenario_workdir doctor
CONFIG="" NODE_COUNT=3 NODE_FLAGS=()
readonly ROOT WORKDIR PROFILE CONFIG NODE_COUNT
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

AGES=() # flags of `nokv doctor` that shorten its limits

nokv() { "$NOKV" "$@" "${FIND[@]}" 9>&-; }
fail() { echo "FAIL $*" && exit 1; }

# hurt NODE SYNC_MS CLOCK_MS: how much longer its syncs take, and how far its clock is off; see scripts/lib/hurt.c.
hurt() {
  python3 -c 'import struct, sys; open(sys.argv[1], "r+b").write(struct.pack("<3q", *map(int, sys.argv[2:])))' \
    "$WORKDIR/$1.hurt" "$2" 0 "$3"
}

# start NODE ZONE
start() {
  NODE_FLAGS=(--label "zone=$2" --location-labels zone --gc-life 1 --backup-location "file://$WORKDIR/backups")
  head -c 24 /dev/zero >"$WORKDIR/$1.hurt"
  LD_PRELOAD=$WORKDIR/hurt.so NOKV_HURT=$WORKDIR/$1.hurt nodes_start "$1"
}

# Prints the warnings and failures of check $1 whose message contains $2.
findings() {
  local report
  report=$(nokv doctor --json "${AGES[@]}") || [[ -n $report ]] || { echo "no report" && return; }
  jq -r --arg check "$1" --arg words "$2" '.findings[]
    | select(.check == $check and (.level == "warning" or .level == "failure") and (.message | contains($words)))
    | "\(.level): \(.check) \(.store_ids): \(.message)\n  remedy: \(.remedy)"' <<<"$report"
}

# named CHECK WORDS STORES: waits for such a finding, on exactly these stores.
named() {
  local found deadline=$((SECONDS + 60))
  until found=$(findings "$1" "$2") && [[ $found == *": $1 $3: "*"remedy: "* && $found != *"remedy: null"* ]]; do
    ((SECONDS < deadline)) || fail "doctor does not name $1 on $3: $(nokv doctor "${AGES[@]}")"
    sleep 1
  done
  echo "$found"
}

# absent CHECK WORDS: waits until there is no such finding.
absent() {
  local found deadline=$((SECONDS + 60))
  while found=$(findings "$1" "$2") && [[ -n $found ]]; do
    ((SECONDS < deadline)) || fail "doctor still reports: $found"
    sleep 1
  done
}

main() {
  local store
  NOKV=$(build_nokv "$PROFILE")
  cc -shared -fPIC -O1 -o "$WORKDIR/hurt.so" "$ROOT/scripts/lib/hurt.c" -ldl
  mkdir "$WORKDIR/backups"
  trap 'status=$?; nodes_stop_all || status=1; exit "$status"' EXIT
  nodes_open
  start store-1 east && start store-2 east && start store-3 west
  for store in "${NODES[@]}"; do nodes_wait_ready "$store" 120; done
  nodes_wait_leaders 60 >/dev/null
  nokv put apple 1 >/dev/null

  say "Two of three replicas in one zone"
  named failure-domains "zone east" "[]"
  nodes_kill store-2 && start store-2 north && nodes_wait_ready store-2 120
  absent stores "" && absent failure-domains zone

  say "An old backup"
  nokv backup create >/dev/null
  absent backups ""
  AGES=(--max-backup-age 2s) && named backups "the last backup is" "[]"

  say "A snapshot holds the safe point"
  AGES=(--max-gc-delay 2s) && absent safe-point ""
  nokv snapshot create forgotten >/dev/null
  named safe-point "snapshot forgotten" "[]"
  nokv snapshot drop forgotten --yes >/dev/null
  absent safe-point ""
  AGES=()

  say "The clock of store 3 is five seconds behind"
  absent clock ""
  hurt store-3 0 -5000
  named clock behind "[3]"
  hurt store-3 0 0
  absent clock ""

  say "The disk of store 2 is stalled"
  absent disk-sync stalled
  hurt store-2 30000 0
  nokv put apple 2 --timeout 30 >/dev/null
  named disk-sync stalled "[2]"
  ! nokv health || fail "nokv health does not fail"
  ! nokv doctor || fail "nokv doctor does not exit with 1"
  hurt store-2 0 0
  absent disk-sync stalled
  nokv health || fail "the nodes are not healthy again"
}

main
