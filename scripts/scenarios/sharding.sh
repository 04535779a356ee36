#!/usr/bin/env bash
# Shows, on real processes, what sharding is for. Five nodes take ascending keys into a space that is distributed by
# range, then into a hashed one: in the second no store may lead more than 1.5 times its share of the writes. Then a
# sixth node joins, and at most a quarter of the data may move. With --only rate it compares the rates of puts and gets
# in the two spaces instead.
# Ends with status 0 only if every check held. Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/sharding.sh [--only PART] [--nodes N] [--clients N] [--workdir DIR] [--release]
  --only PART    spread: the shares of the writes, and the data that one more node moves (default)
                 rate: puts and gets a second, hashed over range; use a release build and an idle machine
  --nodes N      nodes at the start (default: 5)
  --clients N    clients in the part "rate" (default: 64)
  --workdir DIR  working directory, new or empty (default: a new one under artifacts/sharding)
  --release      build with full optimisation (default: the test profile)
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
ONLY=spread NODE_COUNT=5 CLIENTS=64 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --only ONLY --nodes NODE_COUNT --clients CLIENTS --workdir WORKDIR --release PROFILE=release -- "$@"
[[ $ONLY == spread || $ONLY == rate ]] || scenario_refuse "unknown part $ONLY"
scenario_workdir sharding
# Replicas may move, however full this machine's disk is.
NODE_FLAGS=(--replicas 3 --min-free-percent 0 --block-cache-mib 64)
readonly ROOT WORKDIR PROFILE NODE_COUNT NODE_FLAGS CONFIG="" NODE_SPARES=1 SETTLE_SECONDS=300
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

nokv() { "$NOKV" "$@" "${FIND[@]}" --timeout 60; }
target() { printf 'nokv-space:%s@%s' "$1" "${FIND[1]}"; }

# Waits until $1 stores lead regions of the hashed space and nothing has moved for six seconds. Appends to $PLACES where
# the keys in KEYS were at each look.
settle() {
  local deadline=$((SECONDS + SETTLE_SECONDS)) quiet_since=$SECONDS
  while ((SECONDS < quiet_since + 6)); do
    ((SECONDS < deadline)) || { say "the space is not spread over $1 stores after $SETTLE_SECONDS s" && return 1; }
    nokv locate --space hashed --json "${KEYS[@]}" >>"$PLACES"
    [[ $(tail -n 1 "$PLACES" | jq '[.[].leader.store_id // empty] | unique | length') == "$1" ]] &&
      [[ $(nokv operator list --json | jq '.under_way | length') == 0 ]] || quiet_since=$SECONDS
    sleep 1
  done
}

# Writes ascending keys to the space $1, and prints the part of the writes that each store served. Sets BUSIEST to the
# largest, as a multiple of an even share.
measure_shares() {
  local load shares
  "$NOKV" bench run --target "$(target "$1")" --workload txn-put --distribution ascending --no-load --clients 16 \
    --seconds 12 --warmup-seconds 0 --json >"$WORKDIR/$1.json" 9>&- &
  load=$!
  shares=$(for _ in 1 2 3 4 5 6; do nokv stats --json; done | jq --slurp \
    '[.[].stores[]] | group_by(.id) | map(map(.writes.per_second) | add) | add as $all | map(. / $all)')
  wait "$load"
  holds "$(jq '.targets[0].errors' "$WORKDIR/$1.json") == 0" "writes have failed: see $WORKDIR/$1.json"
  BUSIEST=$(jq 'max * length * 100 | round / 100' <<<"$shares")
  printf '%-7s writes by store: %s; the busiest has %s times its share\n' "$1" \
    "$(jq --raw-output 'map("\(. * 100 | round) %") | join(", ")' <<<"$shares")" "$BUSIEST"
}

# holds EXPRESSION TEXT: fails with TEXT unless the comparison of numbers is true.
holds() { jq --null-input --exit-status "$1" >/dev/null || { say "$2" && return 1; }; }

spread() {
  local spare=store-$((NODE_COUNT + 1)) moved
  say "ascending keys on $NODE_COUNT nodes"
  measure_shares range
  holds "$BUSIEST > 1.5" "the measurement does not show that a space by range is uneven"
  measure_shares hashed
  holds "$BUSIEST <= 1.5" "a store leads more than 1.5 times its share"

  say "one more node joins"
  mapfile -t KEYS < <(nokv scan --space hashed --limit 2000 2>/dev/null | cut -f 1)
  nokv locate --space hashed --json "${KEYS[@]}" >"$PLACES"
  nodes_start "$spare"
  nodes_wait_ready "$spare" 60
  settle $((NODE_COUNT + 1))
  # Every store that a key was ever seen on, but for the first ones, has received a copy of it.
  moved=$(jq --slurp 'transpose | (map(.[0].replicas | length) | add) as $copies
    | (map([.[].replicas[].store_id] | unique | length) | add) / $copies * 1000 - 1000 | round / 10' "$PLACES")
  printf 'moved: %s %% of the copies of %s keys\n' "$moved" "${#KEYS[@]}"
  holds "$moved <= 25" "more than a quarter of the data has moved"
  measure_shares hashed
  holds "$BUSIEST <= 1.5" "a store leads more than 1.5 times its share"
}

rate() {
  local workload load=() result status=0
  say "hashed over range on $NODE_COUNT nodes, $CLIENTS clients, median of three turns"
  for workload in get txn-put; do
    result=$WORKDIR/$workload.json
    "$NOKV" bench run --target "$(target hashed)" --vs "$(target range)" --workload "$workload" --keys 20000 \
      --clients "$CLIENTS" --turns 3 --seconds 2 --warmup-seconds 1 --json "${load[@]}" >"$result"
    load=(--no-load)
    jq --raw-output '(.targets | map(.per_second | round)) as [$hashed, $range] | "\(.targets[0].workload): hashed "
      + "\($hashed)/s, range \($range)/s, ratio \(.ratios[0].throughput * 100 | round / 100)"' "$result"
    holds "$(jq '.ratios[0].throughput' "$result") >= 0.9" "$workload keeps less than 0.9 of the rate" || status=1
  done
  return "$status"
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  nodes_stop_all || status=1
  if ((status == 0)); then
    rm -rf "$WORKDIR"/store-*
    say "all checks passed in $SECONDS s; logs: $WORKDIR"
  else
    say "FAILED; data and logs: $WORKDIR"
  fi
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
PLACES=$WORKDIR/places.ndjson
mapfile -t KEYS < <(seq 500)
nodes_open
nodes_start_all >/dev/null
nokv space create range
nokv space create hashed --shard-by hash
settle "$NODE_COUNT"
"$ONLY"
