#!/usr/bin/env bash
# Sends requests whose answers would take gigabytes, one kind after the other, each to a new node, and looks at the most
# memory that the node has taken: it must stay below a bound, and serve others meanwhile and afterwards. Ports are free
# ones, the directories new. Ends with 0 only if all held.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/large_requests.sh [--bound-mib N] [--workdir DIR] [--dev]
  --bound-mib N   memory limit of a node in MiB (default: 1024)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/large-requests)
  --dev           use the test profile instead of a release build
Environment: NOKV_BIN=FILE runs that binary, and the example large_requests built along with it.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
BOUND_MIB=1024 WORKDIR="" PROFILE=release
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --bound-mib BOUND_MIB --workdir WORKDIR --dev PROFILE=dev -- "$@"
scenario_workdir large-requests
readonly ROOT BOUND_MIB WORKDIR PROFILE
readonly CASES=(repeated-key slow-calls slow-streams locks many-requests many-ranges)
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"

NOKV=$(build_nokv "$PROFILE")
SENDER=$(build_example "$PROFILE" large_requests)
readonly NOKV SENDER
NODE=""
trap '[[ -z $NODE ]] || kill "$NODE" 2>/dev/null || true' EXIT

# Starts a node on a free port, and prints nothing: NODE is its process, ADDRESS where it serves.
start_node() {
  local out="$WORKDIR/$1.out"
  "$NOKV" serve --workdir "$WORKDIR/$1" --addr 127.0.0.1:0 --status-addr off >"$out" 2>"$WORKDIR/$1.log" &
  NODE=$!
  until grep -qs "^ready:" "$out"; do
    kill -0 "$NODE" 2>/dev/null || { cat "$WORKDIR/$1.log" >&2 && return 1; }
    sleep 0.1
  done
  ADDRESS=$(sed -n 's/^ready:.*gRPC on \([^, ]*\).*/\1/p' "$out")
}

FAILED=0
panics_watch "$WORKDIR"
for case in "${CASES[@]}"; do
  start_node "$case"
  timeout 300 "$SENDER" "$ADDRESS" "$case" || { FAILED=1 && echo "FAIL $case"; }
  peak_mib=$(awk '/^VmHWM/ {print int($2 / 1024)}' "/proc/$NODE/status" || echo gone)
  if [[ ! $peak_mib =~ ^[0-9]+$ || $peak_mib -ge $BOUND_MIB ]]; then
    FAILED=1 && echo "FAIL $case: the node used $peak_mib MiB"
  else
    echo "  peak memory $peak_mib MiB"
  fi
  if kill "$NODE"; then wait "$NODE" || true; fi
  NODE=""
done
panics_check || FAILED=1
exit "$FAILED"
