#!/usr/bin/env bash
# Redis, HTTP and client-go work on shared keys while three nodes are killed, paused and partitioned; Porcupine checks
# that the history is linearizable. The program in compat/go/history starts and stops the nodes. Needs Go, but no root.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/history.sh [--seconds N] [--workdir DIR] [--release]
  --seconds N    minimum duration (default: 600); with 0, each fault is injected once
  --workdir DIR  working directory, new or empty (default: a new one under artifacts/history)
  --release      build nokv with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
DURATION=600 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --seconds DURATION --workdir WORKDIR --release PROFILE=release -- "$@"
[[ $DURATION =~ ^(0|[1-9][0-9]*)$ ]] || scenario_refuse "--seconds must be a number"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/skip.sh
source "$ROOT/scripts/lib/skip.sh"
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"

if reason=$(lacks go); then
  skip "history test: $reason"
  exit
fi
scenario_workdir history
NOKV=$(build_nokv "$PROFILE")
go -C "$ROOT/compat/go" test ./history/model
go -C "$ROOT/compat/go" build -o "$WORKDIR/history" ./history
panics_watch "$WORKDIR"
"$WORKDIR/history" --nokv "$NOKV" --workdir "$WORKDIR" --seconds "$DURATION" || { echo "logs: $WORKDIR" && exit 1; }
panics_check
rm -r "$WORKDIR/history" "$WORKDIR"/store-?
