#!/usr/bin/env bash
# Shows that requests with an idempotency key happen once, whatever is killed: clients count and transfer over HTTP
# through three gateways, and repeat what they get no answer to, while gateways and nodes are killed and started again.
# Ends with status 0 only if counters and balances are exactly what was acknowledged. Runs on ports and in a directory
# of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/gateway.sh [--seconds N] [--clients N] [--seed N] [--workdir DIR]
  --seconds N     how long the clients run (default: 60)
  --clients N     number of clients, half of which increment counters (default: 8)
  --seed N        random seed: the same seed chooses the same kills (default: the current time)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/gateway)
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
SECONDS_OF_WORK=60 CLIENTS=8 SEED=$(date +%s) WORKDIR=""
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --seconds SECONDS_OF_WORK --clients CLIENTS --seed SEED --workdir WORKDIR -- "$@"
scenario_workdir gateway
# The nodes that may still join are where the gateways listen.
CONFIG="" NODE_COUNT=3 NODE_SPARES=3 NODE_FLAGS=(--block-cache-mib 32 --write-buffer-mib 8 --min-free-percent 0)
readonly ROOT WORKDIR CONFIG SECONDS_OF_WORK CLIENTS SEED NODE_COUNT NODE_SPARES NODE_FLAGS
readonly GATEWAYS=(gateway-4 gateway-5 gateway-6) AWAY_SECONDS=2 PAUSE_SECONDS=3
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

address_of() { printf '%s' "${NODE_LISTENS[store-${1#gateway-}]%% *}"; }

eval "$(declare -f nodes_command | sed '1s/.*/command_of_a_node()/')"
# In place of the library's: gateways are processes beside the nodes.
nodes_command() {
  if [[ $1 == gateway-* ]]; then
    printf '%s\n' "$NOKV" gateway --cluster "${FIND[1]}" --http "$(address_of "$1")"
  else
    command_of_a_node "$1"
  fi
}

work() { python3 -B "$ROOT/scripts/lib/gateway_load.py" "$@" 9>&-; }

main() {
  local gateway name victims end urls=()
  NOKV=$(build_nokv dev)
  trap nodes_stop_all EXIT
  nodes_open
  nodes_start_all
  for gateway in "${GATEWAYS[@]}"; do
    nodes_start "$gateway"
    nodes_wait_ready "$gateway" 60
    urls+=("$(address_of "$gateway")")
  done
  victims=("${GATEWAYS[@]}" store-1 store-2 store-3)
  RANDOM=$((SEED % 32768))
  say "$CLIENTS clients running for $SECONDS_OF_WORK s (seed $SEED)"
  work --seconds "$SECONDS_OF_WORK" --clients "$CLIENTS" "${urls[@]}" &
  WORK_PID=$!
  end=$((SECONDS + SECONDS_OF_WORK - AWAY_SECONDS - PAUSE_SECONDS))
  while ((SECONDS < end)); do
    sleep "$PAUSE_SECONDS"
    name=${victims[RANDOM % ${#victims[@]}]}
    echo "kill -9 $name"
    nodes_kill "$name"
    sleep "$AWAY_SECONDS"
    nodes_start "$name"
    nodes_wait_ready "$name" 60
  done
  wait "$WORK_PID"
}

main
