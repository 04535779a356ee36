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
                 rate: puts and gets a second, hashed over range, in one region and in several; use a release
                 build and an idle machine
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
readonly ROOT WORKDIR PROFILE NODE_COUNT NODE_FLAGS CONFIG="" NODE_SPARES=1 SETTLE_SECONDS=300 RATE_KEYS=20000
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

# Prints a line for each region that holds one of the keys $2... in the space $1: its id, leader and stores.
layout() {
  nokv locate --json --space "$@" | jq --raw-output 'unique_by(.region_id)[]
    | "\(.region_id) \(.leader.store_id) \([.replicas[].store_id] | sort | join(","))"'
}

# Splits the space "split" into as many regions as the hashed one has, and puts them on the same stores.
split_like_hashed() {
  local id cuts stored region key leader stores
  nokv cluster set balance-paused true >/dev/null
  settle "$NODE_COUNT"
  layout hashed "${KEYS[@]}" >"$WORKDIR/hashed.layout"
  mapfile -t cuts < <(nokv scan --space split --limit "$RATE_KEYS" 2>/dev/null | cut -f 1 |
    sed -n "1~$((RATE_KEYS / $(wc -l <"$WORKDIR/hashed.layout") + 1))p")
  id=$(nokv space list | awk '$1 == "split" { print $2 }')
  read -r region _ < <(layout split "${cuts[0]}")
  # The stored keys of a space: docs/design/on-disk.md.
  mapfile -t stored < <(printf '%s\n' "${cuts[@]:1}" | while read -r key; do
    printf 'hex:ff4e4b01%08x%s\n' "$id" "$(printf %s "$key" | od -An -tx1 | tr -d ' \n')"
  done)
  nokv region split "$region" "${stored[@]}" >/dev/null
  settle "$NODE_COUNT"
  while read -r key _ leader stores; do
    move_region "$key" "$leader" "$stores"
  done < <(printf '%s\n' "${cuts[@]}" | paste - "$WORKDIR/hashed.layout")
  settle "$NODE_COUNT"
}

# Moves the region of the key $1 in the space "split" to the leader $2 and the stores $3. Placement also removes a
# replica that is one too many, so a step may fail or be undone.
move_region() {
  local region leader have store
  for _ in {1..30}; do
    read -r region leader have < <(layout split "$1")
    [[ $leader != "$2" || $have != "$3" ]] || return 0
    for store in ${3//,/ }; do
      [[ ,$have, == *,$store,* ]] || { nokv region add-peer "$region" "$store" || true; break; }
    done
    nokv region transfer-leader "$region" "$2" || true
    for store in ${have//,/ }; do
      [[ ,$3, == *,$store,* ]] || { nokv region remove-peer "$region" "$store" || true; break; }
    done
  done >>"$WORKDIR/moves.log" 2>&1
  say "region $region did not move to the stores $3: see $WORKDIR/moves.log" && return 1
}

# Compares the hashed space with the space $1, and fails below 0.9 of its rate.
compare_with() {
  local workload result status=0
  for workload in get txn-put; do
    result=$WORKDIR/$1-$workload.json
    "$NOKV" bench run --target "$(target hashed)" --vs "$(target "$1")" --workload "$workload" --keys "$RATE_KEYS" \
      --no-load --clients "$CLIENTS" --turns 3 --seconds 2 --warmup-seconds 1 --json >"$result"
    jq --raw-output --arg other "$1" '(.targets | map(.per_second | round)) as [$hashed, $rate]
      | "\(.targets[0].workload): hashed \($hashed)/s, \($other) \($rate)/s, "
      + "ratio \(.ratios[0].throughput * 100 | round / 100)"' "$result"
    holds "$(jq '.ratios[0].throughput' "$result") >= 0.9" "$workload keeps less than 0.9 of the rate" || status=1
  done
  return "$status"
}

# The first comparison shows the cost of several leaders as well as that of hashing; the second only that of hashing.
rate() {
  local space status=0
  nokv space create split
  for space in range hashed split; do
    "$NOKV" bench run --target "$(target "$space")" --workload get --keys "$RATE_KEYS" --seconds 1 >/dev/null
  done
  say "$NODE_COUNT nodes, $CLIENTS clients, medians of three turns; against a plain space in one region"
  compare_with range || status=1
  split_like_hashed
  say "against a plain space in as many regions, on the same stores"
  compare_with split || status=1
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
