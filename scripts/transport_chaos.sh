#!/usr/bin/env bash
# Runs three nodes under network faults while clients read and write, checks that the history is linearizable and the
# replicas are equal, and prints the transport's metrics of each store. Everything runs in a network namespace of its
# own. The faults and the check are those of scripts/scenarios/chaos.sh.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/transport_chaos.sh [--seconds N] [--seed N] [--workdir DIR]
  --seconds N     how long the clients run (default: 60, at least 20)
  --seed N        the same seed chooses the same faults (default: the current time)
  --workdir DIR   new or empty; gets the logs and metrics (default: a new one under artifacts/transport)
Faults: a node is isolated, its link flaps, it cannot send, it cannot receive, or its link is slow.
Needs `ip` and `tc` (iproute2), and root or permission to create user namespaces.
NOKV_BIN names the binary; without it, the binary is built.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
RUN_SECONDS=60 SEED=$(date +%s) WORKDIR=""
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
scenario_arguments --seconds RUN_SECONDS --seed SEED --workdir WORKDIR -- "$@"
[[ $RUN_SECONDS =~ ^[1-9][0-9]*$ && $RUN_SECONDS -ge 20 ]] || scenario_refuse "--seconds takes a number from 20"
[[ $SEED =~ ^(0|[1-9][0-9]*)$ ]] || scenario_refuse "--seed takes a whole number"
PATH=$PATH:/usr/sbin:/sbin
for program in ip tc unshare curl; do
  command -v "$program" >/dev/null || scenario_refuse "$program is missing: install iproute2, util-linux and curl"
done
NAMESPACES=(unshare --net --mount)
((EUID == 0)) || NAMESPACES+=(--user --map-root-user)
"${NAMESPACES[@]}" true || scenario_refuse "cannot create a network namespace: run it as root"
scenario_workdir transport
NOKV_BIN=$(build_nokv dev)
export NOKV_BIN

# `ip netns` keeps its names under /run, so the namespace gets a /run of its own.
"${NAMESPACES[@]}" bash -c 'mount -t tmpfs nokv-run /run && ip link set lo up && exec "$@"' bash \
  "$ROOT/scripts/scenarios/chaos.sh" --faults "isolate flap mute deaf slow" \
  --seconds "$RUN_SECONDS" --seed "$SEED" --workdir "$WORKDIR"

for file in "$WORKDIR"/store-*.metrics; do
  say "transport metrics of $(basename "$file" .metrics)"
  grep '^nokv_transport_' "$file"
done
