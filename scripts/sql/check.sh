#!/usr/bin/env bash
# Runs a TinySQL server on three nodes, and checks its answers: seeded queries against SQLite, transfers while regions
# split and nodes are killed, and a table that is larger than a region. Runs on ports and in a directory of its own.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/sql/check.sh --tinysql FILE [--queries N] [--seed N] [--kills N] [--table-mib N] [--workdir DIR]
                            [--release]
  --tinysql FILE  TinySQL's tidb-server; docs/integrations.md says how to build it
  --queries N     queries to compare with SQLite (default: 10000; 0 skips them)
  --seed N        seed of the queries (default: 1)
  --kills N       nodes to kill during the transfers, one after the other (default: 6; 0 skips the transfers)
  --table-mib N   size of the table that SELECT * reads (default: 200; 0 skips it)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/sql)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE checks that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
TINYSQL="" QUERIES=10000 SEED=1 KILLS=6 TABLE_MIB=200 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --tinysql TINYSQL --queries QUERIES --seed SEED --kills KILLS --table-mib TABLE_MIB \
  --workdir WORKDIR --release PROFILE=release -- "$@"
[[ -x $TINYSQL ]] || scenario_refuse "--tinysql must name TinySQL's tidb-server"
[[ $QUERIES,$SEED,$KILLS,$TABLE_MIB =~ ^[0-9]+(,[0-9]+){3}$ ]] ||
  scenario_refuse "--queries, --seed, --kills and --table-mib take a number"
scenario_workdir sql
# Small regions are not merged, so that the tables stay split.
CONFIG="" NODE_COUNT=3 NODE_FLAGS=(--min-free-percent 0 --region-min-mib 0)
readonly ROOT WORKDIR PROFILE CONFIG NODE_COUNT NODE_FLAGS
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/venv.sh
source "$ROOT/scripts/lib/venv.sh"

# client SCRIPT ARGUMENT…: becomes one of the Python programs of this folder.
client() { exec "$PYTHON" -B "$ROOT/scripts/sql/$1" --port "$PORT" --nokv "$NOKV" --addr "${FIND[1]}" "${@:2}"; }

# await SECONDS PID WHAT COMMAND…: waits until the command succeeds, as long as that process runs.
await() {
  local deadline=$((SECONDS + $1))
  until "${@:4}" 2>/dev/null; do
    if ! nodes_alive "$2" || ((SECONDS >= deadline)); then
      echo "FAIL waiting for $3" >&2 && return 1
    fi
    sleep 0.2
  done
}

is_listening() { (exec 3<>"/dev/tcp/127.0.0.1/$PORT"); }
rounds() { grep --count '^round' "$WORKDIR/logs/transfers.out" || true; }
has_rounds() { (($(rounds) >= $1)); }

# The transfers print a line for each round of commits, sums and a split. The second from now began after now.
await_round() { await 300 "$TRANSFERS" "a round of transfers" has_rounds "$(($(rounds) + 2))"; }

transfers() {
  local kill name
  : >"$WORKDIR/logs/transfers.out"
  client transfers.py >>"$WORKDIR/logs/transfers.out" 9>&- &
  TRANSFERS=$!
  for ((kill = 0; kill < KILLS; kill++)); do
    name=store-$((kill % NODE_COUNT + 1))
    await_round
    echo "kill -9 $name"
    nodes_kill "$name"
    await_round
    nodes_start "$name"
    nodes_wait_ready "$name" 120
  done
  kill -TERM "$TRANSFERS"
  wait "$TRANSFERS"
  TRANSFERS=""
  tail -n 1 "$WORKDIR/logs/transfers.out"
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  [[ -z $TRANSFERS ]] || kill -KILL "$TRANSFERS" 2>/dev/null || true
  [[ -z $SERVER ]] || nodes_end_process "$SERVER"
  nodes_stop_all || status=1
  ((status != 0)) || rm -rf "$WORKDIR"/store-*
  say "$( ((status == 0)) && echo passed || echo FAILED); logs: $WORKDIR"
  exit "$status"
}

SERVER="" TRANSFERS=""
trap 'exit 130' INT TERM HUP
trap finish EXIT
NOKV=$(build_nokv "$PROFILE")
# Later releases send SET NAMES, which TinySQL does not have.
PYTHON=$(venv_python pymysql==1.0.3)
nodes_open
nodes_start_all >/dev/null
PORT=$(python3 "$NODES_LIB/topology.py" free-addresses 1 | sed 's/.*://')
"$TINYSQL" --store=tikv --path="${FIND[1]}" --host 127.0.0.1 -P "$PORT" --report-status=false \
  >"$WORKDIR/logs/tinysql.out" 2>&1 9>&- &
SERVER=$!
await 300 "$SERVER" "TinySQL to start" is_listening

if ((QUERIES > 0)); then
  say "queries against SQLite"
  (client queries.py --queries "$QUERIES" --seed "$SEED")
fi
if ((KILLS > 0)); then
  say "transfers under splits and kill -9"
  transfers
fi
if ((TABLE_MIB > 0)); then
  say "SELECT * of a large table"
  (client large_table.py --mib "$TABLE_MIB")
fi
