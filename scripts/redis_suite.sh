#!/usr/bin/env bash
# Runs Redis's own test suite against a gateway: starts one node and a gateway, and stops both. The suite is fetched
# once from Debian's source package and stays outside the repository. gateway/redis-skip.txt names the tests that need
# what the gateway does not serve.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/redis_suite.sh [--only UNIT] [--workdir DIR] [--release]
  --only UNIT    run only this file of the suite, for example unit/expire
  --workdir DIR  working directory, new or empty (default: a new one under artifacts/redis-suite)
  --release      build nokv with full optimisation (default: the test profile)
Needs tclsh, curl, redis-cli and redis-benchmark (Debian's packages tcl, curl and redis-tools).
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
ONLY="" WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --only ONLY --workdir WORKDIR --release PROFILE=release -- "$@"
for program in tclsh curl redis-cli redis-benchmark; do
  command -v "$program" >/dev/null || scenario_refuse "$program not found"
done
scenario_workdir redis-suite
# One node that runs itself; nodes.sh reads these.
# shellcheck disable=SC2034
CONFIG="" NODE_COUNT=1 NODE_FLAGS=()
readonly ROOT WORKDIR PROFILE ONLY
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/redis.sh
source "$ROOT/scripts/lib/redis.sh"

readonly UNITS=(unit/type/string unit/type/incr unit/expire unit/multi unit/scan unit/keyspace unit/protocol
  unit/type/hash unit/type/set unit/type/zset unit/type/list unit/scripting-eval unit/bitops)
# Ends a unit that hangs. unit/scan makes about 60,000 sequential writes: ten minutes on a development build.
readonly UNIT_SECONDS=3600
GATEWAY_PID="" FAILED=0

# Sets SUITE, a folder with the suite and links to the programs that it looks for there. Its tests of scripts run twice,
# by EVAL and by functions, which the gateway does not serve: scripting-eval has the first half.
fetch_suite() {
  local program
  SUITE=$(redis_source)
  for program in redis-cli redis-benchmark; do
    ln -sf "$(command -v "$program")" "$SUITE/src/$program"
  done
  sed 's/^foreach is_eval {0 1}/foreach is_eval {1}/' "$SUITE/tests/unit/scripting.tcl" \
    >"$SUITE/tests/unit/scripting-eval.tcl"
  # This test assumes that concurrent commands of two connections run in the order of sending, and hangs otherwise.
  # Make the test wait until each connection blocks, as it does in later releases of Redis.
  sed -i 's/brpoplpush blist{t} target\([12]\){t} 0$/&; wait_for_blocked_clients_count \1/' \
    "$SUITE/tests/unit/type/list.tcl"
}

# Sets PORT once the gateway serves.
start_gateway() {
  local deadline=$((SECONDS + 30)) said="$WORKDIR/logs/gateway"
  : >"$said.out"
  "$NOKV" gateway "${FIND[@]}" --redis 127.0.0.1:0 >"$said.out" 2>"$said.log" 9>&- &
  GATEWAY_PID=$!
  until PORT=$(sed -n 's/^ready: redis listening on .*://p' "$said.out") && [[ -n $PORT ]]; do
    ((SECONDS < deadline)) || { echo "the gateway failed to start: see $said.log" >&2 && return 1; }
    sleep 0.1
  done
}

# run_unit UNIT: shows what failed, and one line for all of it.
run_unit() {
  local said="$WORKDIR/results/${1//\//-}" status=0
  # Where the suite's own processes meet; another run may have its usual place.
  local ports=$((20100 + RANDOM % 10000))
  (cd "$SUITE" && timeout "$UNIT_SECONDS" tclsh tests/test_helper.tcl --host 127.0.0.1 --port "$PORT" --single "$1" \
    --timeout "$UNIT_SECONDS" --baseport "$ports" --skipfile "$WORKDIR/skip" --durable \
    --ignore-encoding --ignore-digest \
    --tags "-needs:debug -needs:repl -needs:save -needs:config-maxmemory -needs:reset -slow") >"$said" 2>&1 9>&- ||
    status=$?
  sed -i 's/\x1b\[[0-9;]*m//g' "$said"
  sed '/^!!! WARNING/,$d' "$said" | grep -A 3 '^\[\(err\|exception\)\]' || true
  printf '%-18s %3d passed, %d failed\n' "$1" "$(grep -c '^\[ok\]' "$said")" "$(grep -c '^\[err\]' "$said")"
  ((status != 124)) || echo "FAIL $1 did not finish within $UNIT_SECONDS s"
  ((status == 0)) || FAILED=1
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  [[ -z $GATEWAY_PID ]] || nodes_end_process "$GATEWAY_PID"
  ((${#NODE_PID[@]} == 0)) || nodes_stop_all
  ((status == 0)) || FAILED=1
  if ((FAILED == 0)); then rm -rf "$WORKDIR"/store-*; else echo "logs: $WORKDIR"; fi
  exit "$FAILED"
}

mkdir -p "$WORKDIR/results"
sed '/^#/d; s/\t.*//' "$ROOT/gateway/redis-skip.txt" >"$WORKDIR/skip"
trap 'exit 130' INT TERM HUP
trap finish EXIT
fetch_suite
NOKV=$(build_nokv "$PROFILE")
nodes_open
nodes_start_all
start_gateway
for unit in "${UNITS[@]}"; do
  [[ -n $ONLY && $ONLY != "$unit" ]] || run_unit "$unit"
done
