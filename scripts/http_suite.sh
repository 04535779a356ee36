#!/usr/bin/env bash
# Runs schemathesis against the description of HTTP that a gateway serves: thousands of requests that it allows, and as
# many that it forbids. Starts one node with a gateway in it, and stops it.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/http_suite.sh [--examples N] [--workdir DIR] [--release]
  --examples N   requests of each kind for each operation (default: 50)
  --workdir DIR  working directory, new or empty (default: a new one under artifacts/http-suite)
  --release      build nokv with full optimisation (default: the test profile)
Needs curl and jq. Uses schemathesis 4 from PATH, or installs it from PyPI into an environment of its own.
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
EXAMPLES=50 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --examples EXAMPLES --workdir WORKDIR --release PROFILE=release -- "$@"
# shellcheck source=scripts/lib/venv.sh
source "$ROOT/scripts/lib/venv.sh"
command -v schemathesis >/dev/null || PATH="$PATH:$(dirname "$(venv_python 'schemathesis>=4,<5')")"
command -v schemathesis >/dev/null || scenario_refuse "failed to install schemathesis: pip install schemathesis"
scenario_workdir http-suite
# One node that runs itself; nodes.sh reads these.
# shellcheck disable=SC2034
CONFIG="" NODE_COUNT=1 NODE_FLAGS=(--http 127.0.0.1:0)
readonly ROOT WORKDIR PROFILE EXAMPLES
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

finish() {
  local status=$?
  trap '' INT TERM HUP
  ((${#NODE_PID[@]} == 0)) || nodes_stop_all
  if ((status == 0)); then rm -rf "$WORKDIR"/store-*; else echo "logs: $WORKDIR"; fi
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
# shellcheck disable=SC2034
NOKV=$(build_nokv "$PROFILE")
nodes_open
nodes_start_all
address=$(sed -n 's/^http listening on //p' "$WORKDIR/logs/store-1.out" | tail -1)
cd "$WORKDIR"
# An empty flag or number in a query counts as omitted, except a time to live. Their schemas do not say so.
curl -fsS --noproxy '*' "http://$address/openapi.json" | jq '(.. | objects | select(.in == "query" and .name != "ttl"
  and (.schema.type == "boolean" or .schema.type == "integer"))).allowEmptyValue = true' >openapi.json
schemathesis --config-file "$ROOT/gateway/schemathesis.toml" run openapi.json --url "http://$address" \
  --max-examples "$EXAMPLES" --request-timeout 30 --continue-on-failure 9>&-
