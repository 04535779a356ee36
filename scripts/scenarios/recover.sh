#!/usr/bin/env bash
# Loses two of three, then three of five nodes at a random moment, under writes and splits, with TLS and users, and
# recovers the rest; `apply` is killed at a random moment and run again. Ends with 0 only if every write that a survivor
# had is there, the same callers are refused, the lost nodes are stopped when they return, and replication returns.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/recover.sh [--rounds N] [--sizes LIST] [--workdir DIR] [--release]
  --rounds N      rounds for each size (default: 1)
  --sizes LIST    numbers of nodes, each 3 or 5 (default: "3 5")
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/recover)
  --release       build with full optimisation (default: the test profile)
Needs jq. Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" PROFILE=dev ROUNDS=1 SIZES="3 5" ADDR=$(printf '127.0.0.1:2016%s\n' {1..8} | paste -sd,)
NODE_FLAGS=() CLIENT_FLAGS=(--certs-dir certs --user ann --timeout 30)
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --rounds ROUNDS --sizes SIZES --workdir WORKDIR --release PROFILE=release -- "$@"
# shellcheck source=scripts/lib/restore_nodes.sh
source "$ROOT/scripts/lib/restore_nodes.sh"

has_members() {
  manage cluster status --json | jq -e "(.placement.member_store_ids | length) == $1 and .problems == []"
}
all_follow() { manage auth status --json | jq -e "[.revision == .nodes[].revision] | all and length == $1"; }
has_exited() { ! kill -0 "${PID[$1]}"; }
# start_store N [FLAG…]: its store id is N.
start_store() { start_node "$1" --store-id "$1" --audit-log "audit-$1.log" "${@:2}"; }

split_at() {
  local region
  region=$(nokv regions --json | jq --arg key "$1" 'map(select((.start_key // "") <= $key)) | last | .id')
  manage region split "$region" "$1"
}

# Writes a new key in one of several ranges, and sometimes splits there. Lists the acknowledged keys.
write() {
  local number key
  for ((number = 0; ; number++)); do
    key=k$((RANDOM % 10))-$1-$number
    if nokv put "$key" "value of $key" >/dev/null 2>&1; then echo "$key" >>acknowledged.txt; fi
    ((RANDOM % 12)) || split_at "$key" >/dev/null 2>&1 || true
  done
}

create_cluster() {
  local node
  NODE_FLAGS=(--certs-dir certs --replicas "$1" --region-min-mib 0)
  start_store 1
  for ((node = 2; node <= $1; node++)); do start_store "$node" --join 127.0.0.1:20161; done
  eventually has_members "$1"
  { manage user create ann --role root && manage user create bob && manage auth enable; } >/dev/null
  eventually all_follow "$1"
}

# Loses the stores in LOST while clients write. The survivors are SURVIVORS.
lose_majority() {
  local node writer before key keys
  : >acknowledged.txt
  for writer in a b; do
    write "$writer" &
    PID[$writer]=$!
  done
  eventually awk 'END { exit NR < 30 }' acknowledged.txt
  # With only a bare majority left, each write that is acknowledged shows that the survivors have its region's log.
  for node in "${LOST[@]:1}"; do kill_process "$node"; done
  mapfile -t keys <acknowledged.txt
  for key in "${keys[@]}"; do eventually nokv put "$key" "value of $key"; done
  before=$(wc -l <acknowledged.txt)
  eventually awk "END { exit NR < $before + 20 }" acknowledged.txt
  sleep "$((RANDOM % 2)).$((RANDOM % 10))"
  kill_process "${LOST[0]}"
  for writer in a b; do kill_process "$writer"; done
}

recover_placement() {
  "$NOKV_BIN" recover placement --yes --workdir "store-$1" --lost "$(IFS=, && echo "${LOST[*]}")" --lost-are-off \
    --certs-dir certs --user ann
}

recover() {
  local best node
  local apply=("$NOKV_BIN" recover apply recovery-plan.json --yes --lost-are-off --addr "$ADDR" --certs-dir certs)
  manage recover status | grep -v unreachable
  best=$(manage recover status --json | jq .most_advanced_store_id)
  kill_process "$best"
  recover_placement "$best"
  start_store "$best"
  for node in "${SURVIVORS[@]}"; do
    # In half of the runs the other survivor keeps running throughout.
    ((node != best && RANDOM % 2)) || continue
    kill_process "$node"
    { recover_placement "$node" 2>&1 || true; } | grep "needs no recovery" || fail "store $node was not refused"
    start_store "$node"
  done
  manage recover plan
  if "${apply[@]}" --user bob; then fail "bob may recover the cluster"; fi
  rm -f progress && mkfifo progress
  "${apply[@]}" --user ann >/dev/null 2>progress &
  PID[command]=$!
  head -n $((RANDOM % 20 + 1)) progress
  kill_process command 2>/dev/null || unset 'PID[command]'
  echo "(killed)"
  "${apply[@]}" --user ann
  grep -q ExecuteStep "audit-$best.log" || fail "the recovery is not audited"
}

check_data() {
  nokv scan k l --limit 100000 --json | grep -o '"value of [^"]*' | cut -c11- | sort >found.txt
  sort acknowledged.txt | comm -23 - found.txt >missing.txt
  [[ ! -s missing.txt ]] || fail "acknowledged writes are missing: $(head -n 3 missing.txt)"
  if "$NOKV_BIN" put --addr "$ADDR" --certs-dir certs --user bob k v 2>/dev/null; then fail "bob may write"; fi
  echo "all $(wc -l <acknowledged.txt) acknowledged writes are there"
}

round() {
  local size=$1 node order
  mapfile -t order < <(shuf -i "1-$size")
  LOST=("${order[@]:0:size / 2 + 1}") SURVIVORS=("${order[@]:size / 2 + 1}")
  say "$size nodes; stores ${LOST[*]} are lost"
  create_cluster "$size"
  lose_majority
  recover
  check_data

  say "the lost nodes return together"
  for node in "${LOST[@]}"; do
    "$NOKV_BIN" serve --workdir "store-$node" --addr "127.0.0.1:2016$node" "${NODE_FLAGS[@]}" &>"returned-$node.log" &
    PID[$node]=$!
  done
  for node in "${LOST[@]}"; do
    eventually has_exited "$node"
    unset "PID[$node]"
    grep -E "recovered without this store|permanently removed" "returned-$node.log" || fail "see returned-$node.log"
  done

  say "new nodes join"
  for ((node = size + 1; node <= size + ${#LOST[@]}; node++)); do
    start_store "$node" --join "127.0.0.1:2016${SURVIVORS[0]}"
  done
  eventually has_members "$size"
  delete_nodes "${SURVIVORS[@]}"
  check_data
  delete_nodes "${!PID[@]}"
  for node in "${LOST[@]}"; do rm -r "store-$node"; done
  rm audit-*.log
}

for command in create-ca "create-node 127.0.0.1" "create-client ann" "create-client bob"; do
  # shellcheck disable=SC2086 # several words
  "$NOKV_BIN" cert $command --certs-dir certs --ca-key ca.key >/dev/null 2>&1
done
for ((count = 0; count < ROUNDS; count++)); do
  for size in $SIZES; do round "$size"; done
done
panics_check
say "every cluster was recovered"
