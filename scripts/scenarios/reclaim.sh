#!/usr/bin/env bash
# Shows that an idle store returns the disk space of deleted data by itself: a node and an embedded store are filled,
# everything is deleted by keys or by range, and nothing more is written. Ports and a directory of its own. Ends with 0
# only if nine tenths came back each time.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/reclaim.sh [--mib N] [--bytes N] [--only STORE] [--wait SECONDS] [--workdir DIR] [--release]
  --mib N          size of the values that are written and deleted (default: 300)
  --bytes N        bytes of each value (default: 100000)
  --only STORE     node or embedded (default: both)
  --wait SECONDS   time limit for reclaiming the space (default: 300)
  --workdir DIR    working directory, new or empty (default: a new one under artifacts/reclaim)
  --release        build with full optimisation (default: the test profile)
The node runs with --gc-life 10. An embedded store deletes a range by dropping a space.
Environment: NOKV_BIN=FILE runs that binary, and the examples reclaim and reclaim_load built along with it.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
MIB=300 BYTES=100000 ONLY="" WAIT=300 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --mib MIB --bytes BYTES --only ONLY --wait WAIT --workdir WORKDIR --release PROFILE=release -- "$@"
for number in "$MIB" "$BYTES" "$WAIT"; do
  [[ $number =~ ^[1-9][0-9]*$ ]] || scenario_refuse "--mib, --bytes and --wait take a positive number, not $number"
done
[[ $ONLY =~ ^(node|embedded|)$ ]] || scenario_refuse "--only must be node or embedded"
scenario_workdir reclaim
# nodes.sh reads these.
# shellcheck disable=SC2034
CONFIG="" NODE_COUNT=1 NODE_FLAGS=(--gc-life 10 --min-free-percent 0)
readonly ROOT WORKDIR PROFILE MIB BYTES ONLY WAIT COUNT=$(((MIB * 1048576 + BYTES - 1) / BYTES))
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

# Prints the MiB in a directory without its Raft log, whose files are kept for reuse, and the MiB of that log. Files
# may vanish while they are listed.
sizes() {
  { find "$1" -type f -printf '%s %P\n' 2>/dev/null || true; } |
    awk '{sum[$2 ~ /^raft-log\//] += $1} END {printf "%d %d\n", sum[0] / 1048576, sum[1] / 1048576}'
}

# Waits until the loader reports that step.
await() {
  local step
  if ! read -r step <&"$FROM_LOADER" || [[ $step != "$1" ]]; then
    echo "the loader exited before it had $1 the keys" >&2 && return 1
  fi
}

# measure DIR LOADER…: lets the loader fill and delete, and waits for the space.
measure() {
  local directory=$1 full log now began
  mkfifo "$WORKDIR/to-loader" "$WORKDIR/from-loader"
  "${@:2}" "$COUNT" "$BYTES" <"$WORKDIR/to-loader" >"$WORKDIR/from-loader" 9>&- &
  LOADER_PID=$!
  exec {TO_LOADER}>"$WORKDIR/to-loader" {FROM_LOADER}<"$WORKDIR/from-loader"
  rm "$WORKDIR/to-loader" "$WORKDIR/from-loader"
  await filled
  read -r full log < <(sizes "$directory")
  printf 'filled:  %4d MiB of data, %3d MiB of Raft log\n' "$full" "$log"
  echo >&"$TO_LOADER"
  await deleted
  began=$SECONDS
  until read -r now log < <(sizes "$directory") && ((now * 10 <= MIB || SECONDS - began >= WAIT)); do
    sleep 1
  done
  printf 'deleted: %4d MiB of data, %3d MiB of Raft log, after %d s\n' "$now" "$log" "$((SECONDS - began))"
  exec {TO_LOADER}>&- {FROM_LOADER}<&-
  wait "$LOADER_PID"
  LOADER_PID=""
  ((now * 10 <= MIB)) || { echo "more than a tenth of $MIB MiB was not reclaimed" >&2 && FAILED=1; }
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  [[ -z $LOADER_PID ]] || kill "$LOADER_PID" 2>/dev/null || true
  nodes_stop_all
  if ((status == 0)); then
    rm -rf "$WORKDIR"/store-* "$WORKDIR"/embedded-*
    say "all checks passed in $SECONDS s; logs: $WORKDIR"
  else
    say "FAILED; data and logs: $WORKDIR"
  fi
}

LOADER_PID="" FAILED=0
trap 'exit 130' INT TERM HUP
trap finish EXIT
if [[ $ONLY != embedded ]]; then
  NOKV=$(build_nokv "$PROFILE")
  loader=$(build_example "$PROFILE" reclaim_load)
  nodes_open
  nodes_start_all >/dev/null
  for how in keys range; do
    say "a node: $COUNT values of $BYTES bytes, deleted by $how"
    measure "$WORKDIR/store-1" "$loader" "${FIND[1]}" "$how"
  done
  nodes_stop_all
fi
if [[ $ONLY != node ]]; then
  loader=$(build_example "$PROFILE" reclaim)
  for how in keys range; do
    say "an embedded store: $COUNT values of $BYTES bytes, deleted by $how"
    measure "$WORKDIR/embedded-$how" "$loader" "$WORKDIR/embedded-$how" "$how"
  done
fi
((FAILED == 0))
