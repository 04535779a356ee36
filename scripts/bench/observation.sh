#!/usr/bin/env bash
# What metrics, statistics and the slow-request log cost: puts and gets on a node of this build, which is scraped every
# five seconds, in turns with a node of a build without them. A single node has no network time to hide the cost in.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/bench/observation.sh --against BINARY [--turns N] [--seconds N] [--keys N] [--regions N] [--workdir DIR]
  --against BINARY  the build to compare with, compiled in the same profile
  --turns N         turns of each workload (default: 7)
  --seconds N       duration of a turn (default: 4)
  --keys N          number of keys (default: 100000)
  --regions N       number of regions for the keys of each workload (default: 256)
  --workdir DIR     working directory, new or empty (default: a new one under artifacts/observation)
Environment: NOKV_BIN=FILE measures that binary instead of building a release.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
AGAINST="" TURNS=7 TURN_SECONDS=4 KEYS=100000 REGIONS=256 WORKDIR="" PIDS=()
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --against AGAINST --turns TURNS --seconds TURN_SECONDS --keys KEYS --regions REGIONS \
  --workdir WORKDIR -- "$@"
[[ -x $AGAINST ]] || scenario_refuse "--against needs a nokv binary"
scenario_workdir observation
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

clean_up() {
  ((${#PIDS[@]} == 0)) || kill "${PIDS[@]}" 2>/dev/null || true
  wait
  rm -rf "$WORKDIR/this" "$WORKDIR/other"
}

# start NAME BINARY
start() {
  "$2" serve --workdir "$WORKDIR/$1" --addr 127.0.0.1:0 --region-min-mib 0 >"$WORKDIR/$1.out" 2>"$WORKDIR/$1.log" &
  PIDS+=($!)
  until grep -qs '^ready:' "$WORKDIR/$1.out"; do
    kill -0 $! 2>/dev/null || scenario_refuse "$2 did not start: see $WORKDIR/$1.log"
    sleep 0.1
  done
}

address() { sed -n 's/^ready:.*gRPC on \([^,]*\),.*/\1/p' "$WORKDIR/$1.out"; }

NOKV=$(build_nokv release)
trap clean_up EXIT
trap 'exit 130' INT TERM HUP
start this "$NOKV"
start other "$AGAINST"
metrics=$(sed -n 's|^ready:.*status on \(http://[^/]*\).*|\1/metrics|p' "$WORKDIR/this.out")
while sleep 5; do curl --silent --noproxy '*' --output /dev/null "$metrics"; done &
PIDS+=($!)
for workload in raw-put raw-get txn-put get; do
  say "$workload: this build, then the other"
  "$NOKV" bench run --target "nokv:$(address this)" --vs "nokv:$(address other)" --workload "$workload" --keys "$KEYS" \
    --turns "$TURNS" --seconds "$TURN_SECONDS" --warmup-seconds 1 --pids "${PIDS[0]}" --vs-pids "${PIDS[1]}" \
    --regions $((REGIONS < KEYS ? REGIONS : KEYS)) | tee "$WORKDIR/$workload.txt"
done
