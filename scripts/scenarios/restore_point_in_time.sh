#!/usr/bin/env bash
# Runs transfers on four nodes under splits, merges, moves, kills and fast garbage collection, with a log
# backup. Then restores random moments into new clusters. Ends with 0 only if each has the right total and
# equals a read that was made at that moment.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/restore_point_in_time.sh [--moments N] [--workdir DIR] [--release]
  --moments N     moments to restore (default: 20)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/restore_point_in_time)
  --release       build with full optimisation (default: the test profile)
Needs jq. Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" PROFILE=dev MOMENTS=20 ADDR=127.0.0.1:20161,127.0.0.1:20162,127.0.0.1:20163,127.0.0.1:20164
NODE_FLAGS=(--gc-life 10 --region-min-mib 0) CLIENT_FLAGS=(--timeout 20)
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --moments MOMENTS --workdir WORKDIR --release PROFILE=release -- "$@"
# shellcheck source=scripts/lib/restore_nodes.sh
source "$ROOT/scripts/lib/restore_nodes.sh"
readonly PAIRS=10

# A field of the JSON on standard input. jq 1.6 rounds timestamps.
number() { grep -o "\"$1\": *[0-9]*" | grep -o '[0-9]*$'; }

# Divides 1000 anew between the accounts aN and bN. An empty account is deleted; some values are large.
transfer() {
  local amount=$((RANDOM % 5 * 250)) first=(delete "a$1")
  ((amount == 0)) || first=(put "a$1" "$amount $(printf "%0$((RANDOM % 400))d" "$RANDOM")")
  nokv txn "${first[@]}" -- put "b$1" "$((1000 - amount)) $RANDOM"
}

# One fault. Requests that the cluster refuses at that moment are skipped.
disturb() {
  local regions at region store=$((RANDOM % 4 + 1)) stores letters=(a b)
  mapfile -t regions < <(nokv regions --json | jq '.[].id')
  mapfile -t stores < <(manage cluster upgrade status --json | jq '.stores[].store_id')
  ((${#regions[@]} > 0 && ${#stores[@]} == 4)) || return 1
  at=$((RANDOM % ${#regions[@]})) && region=${regions[at]}
  case $1 in
    split)
      for region in "${regions[@]}"; do
        manage region split "$region" "${letters[RANDOM % 2]}$((RANDOM % PAIRS))" && return
      done
      ;;
    merge)
      for ((at = 1; at < ${#regions[@]}; at++)); do
        manage region merge "${regions[at]}" "${regions[at - 1]}" && return
      done
      ;;
    move) for store in "${stores[@]}"; do manage region add-peer "$region" "$store" && return; done ;;
    kill) kill_process "$store" && start_node "$store" --join "$ADDR" && return ;;
  esac
  return 1
}

say "four nodes, a log backup and a full backup"
start_node 1
for node in 2 3 4; do start_node "$node" --join 127.0.0.1:20161; done
for ((pair = 0; pair < PAIRS; pair++)); do eventually transfer "$pair"; done
three_replicas() { nokv regions --json | jq -e '[.[].peers | length >= 3] | all'; }
eventually three_replicas
manage backup log start --flush-interval 2s
manage backup create

say "transfers and faults"
while :; do transfer $((RANDOM % PAIRS)) >/dev/null 2>&1 || true; sleep 0.05; done &
PID[transfers]=$!
faults=(split move split kill merge) moments=()
while ((${#moments[@]} < MOMENTS)); do
  fault=${faults[${#moments[@]} % 5]}
  disturb "$fault" >/dev/null 2>&1 && echo "$fault" >>faults.txt
  sleep "0.$((RANDOM % 10))"
  moment=$(nokv put tick "0 $RANDOM" --json | number commit_ts) || continue
  nokv scan --at "$moment" >"read-$moment.txt" || continue
  moments+=("$moment")
done
kill_process transfers
sort faults.txt | uniq -c
is_collected() { ! nokv scan --at "${moments[0]}" 2>scan.err && grep -q 'safe point' scan.err; }
eventually is_collected
is_logged() { (($(manage backup log status --json | number checkpoint) >= moment)); }
eventually is_logged
delete_nodes 1 2 3 4

say "each moment is restored into a new node"
ADDR=127.0.0.1:20161 NODE_FLAGS=()
for moment in "${moments[@]}"; do
  start_node 1
  nokv restore --to "$moment" | paste -s
  nokv scan | diff "read-$moment.txt" - || fail "the restore to $moment differs from the read"
  total=$(nokv scan | awk '{sum += $2} END {print sum}')
  ((total == PAIRS * 1000)) || fail "the total at $moment is $total"
  delete_nodes 1
done
panics_check
say "${#moments[@]} restores equal their reads"
