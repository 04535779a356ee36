#!/usr/bin/env bash
# Shows, on real processes and real data, that nothing acknowledged is lost: loads this machine's Debian package index
# in transactions that span both regions, while it kills nodes with kill -9 and freezes them; then looks at everything
# from outside. Ends with status 0 only if every check held. Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/recovery.sh [--seconds N] [--seed N] [--workdir DIR] [--release]
  --seconds N     duration of the load, during which nodes are killed (default: 120)
  --seed N        random seed: the same seed chooses the same kills (default: the current time)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/recovery)
  --release       build with full optimisation (default: the test profile)
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
SECONDS_OF_LOAD=120 SEED=$(date +%s) WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --seconds SECONDS_OF_LOAD --seed SEED --workdir WORKDIR --release PROFILE=release -- "$@"
scenario_workdir recovery
CONFIG="$WORKDIR/topology.json" STANZAS="$WORKDIR/stanzas" LEDGER="$WORKDIR/ledger" EVENTS="$WORKDIR/events"
readonly ROOT WORKDIR PROFILE CONFIG STANZAS LEDGER EVENTS SECONDS_OF_LOAD SEED
# How long one command of the command line is tried.
readonly DEADLINE_SECONDS=5
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/load.sh
source "$ROOT/scripts/lib/load.sh"

kill_everything_at_once() {
  local name
  say "kill -9 of every process at once, then start them again"
  {
    for name in "${NODES[@]}"; do
      kill -KILL "${NODE_PID[$name]}"
    done
    for name in "${NODES[@]}"; do
      wait "${NODE_PID[$name]}" || true
      nodes_forget "$name"
    done
  } 2>/dev/null  # bash reports each killed child
  nodes_start_all
}

# Must fail with an error of its own: within its deadline and the second that its clean-up has at most; the rest is for
# a machine that does other things too. 124 is what `timeout` makes of a hang.
must_be_refused() {
  local status=0 began
  began=$(now_ms)
  timeout $((DEADLINE_SECONDS + 3)) "$NOKV" "$@" --config "$CONFIG" --timeout $DEADLINE_SECONDS 2>&1 || status=$?
  printf '  (status %s after %s ms)\n' "$status" "$(($(now_ms) - began))"
  ((status != 0 && status != 124)) || { echo "nokv $1 must be refused without a quorum" >&2 && return 1; }
}

without_a_quorum() {
  say "two of three stores down: an error within the deadline, nothing hangs, service resumes by itself"
  nodes_kill "${NODES[1]}"
  nodes_kill "${NODES[2]}"
  must_be_refused put quorum-probe lost
  must_be_refused get quorum-probe
  nodes_start "${NODES[1]}"
  nodes_start "${NODES[2]}"
  nodes_wait_leaders 30
  "$NOKV" put quorum-probe kept --config "$CONFIG"
  "$NOKV" delete quorum-probe --config "$CONFIG"
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  nodes_stop_all || status=1
  if ((status == 0)); then
    rm -rf "$WORKDIR"/store-* "$WORKDIR/tso" "$STANZAS"
    say "all checks passed in $SECONDS s; ledger and logs: $WORKDIR"
  else
    say "FAILED (seed $SEED); data, ledger and logs: $WORKDIR"
  fi
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
LOADER=$(build_example "$PROFILE" recovery_load)
RANDOM=$((SEED % 32768))
python3 "$NODES_LIB/topology.py" free-ports "$ROOT/raft_config.example.json" >"$CONFIG"
collect_stanzas
nodes_open
nodes_start_all
load_under_kills
verify "after the load: acknowledged present, refused absent, undetermined atomic; replicas identical"
python3 "$NODES_LIB/ledger.py" "$LEDGER" "$EVENTS"
kill_everything_at_once
verify "after all processes were killed"
without_a_quorum
say "loading what was refused, then the whole index must be present"
loader mend
verify "the whole index"
