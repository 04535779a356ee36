#!/usr/bin/env bash
# Sends requests that would take gigabytes, or never end, to the Redis and HTTP ports of a node; each case gets a new
# node. Every request must be served or refused with a clear error while another client is answered. A node whose
# resident memory reaches the bound is killed, and its case fails. Ends with 0 only if all cases pass.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/gateway_memory.sh [--bound-mib N] [--cases 'NAME...'] [--workdir DIR] [--dev]
  --bound-mib N   memory limit of a node in MiB (default: 1024)
  --cases NAMES   run only these cases of scripts/lib/gateway_memory.py (default: all)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/gateway-memory)
  --dev           use the test profile instead of a release build
Environment: NOKV_BIN=FILE runs that binary. Needs curl with HTTP/2.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
BOUND_MIB=1024 CASES="" WORKDIR="" PROFILE=release
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --bound-mib BOUND_MIB --cases CASES --workdir WORKDIR --dev PROFILE=dev -- "$@"
scenario_workdir gateway-memory
readonly ROOT BOUND_MIB WORKDIR PROFILE SENDER="$ROOT/scripts/lib/gateway_memory.py"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"

NOKV=$(build_nokv "$PROFILE")
CASES=${CASES:-$(python3 "$SENDER" --list)}
readonly NOKV CASES
NODE=""
trap '[[ -z $NODE ]] || kill -KILL "$NODE" 2>/dev/null || true' EXIT

# Starts a node on free ports: NODE is its process, and $WORKDIR/$1.out has its addresses.
start_node() {
  "$NOKV" serve --workdir "$WORKDIR/$1" --addr 127.0.0.1:0 --redis 127.0.0.1:0 --http 127.0.0.1:0 --status-addr off \
    >"$WORKDIR/$1.out" 2>"$WORKDIR/$1.log" &
  NODE=$!
  until grep -qs "^ready:" "$WORKDIR/$1.out"; do
    kill -0 "$NODE" 2>/dev/null || { cat "$WORKDIR/$1.log" >&2 && return 1; }
    sleep 0.1
  done
}

FAILED=0
panics_watch "$WORKDIR"
for case in $CASES; do
  say "$case"
  start_node "$case"
  python3 "$SENDER" "$case" "$NODE" "$WORKDIR/$case.out" "$BOUND_MIB" || { FAILED=1 && echo "FAIL $case"; }
  # A node that spins does not react to SIGTERM.
  { kill -KILL "$NODE" && wait "$NODE"; } 2>/dev/null || true
  NODE=""
  rm -r "${WORKDIR:?}/$case"
done
panics_check || FAILED=1
exit "$FAILED"
