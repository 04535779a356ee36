# Nodes for the restore scenarios, in a network namespace that has only loopback. Node N listens on port 2016N.
# Sourced after scenario_arguments, with the script's arguments; NODE_FLAGS and CLIENT_FLAGS are added to all commands.
# shellcheck shell=bash disable=SC2153

if [[ -z ${RESTORE_ISOLATED:-} ]]; then
  # shellcheck source=scripts/lib/build.sh
  source "$ROOT/scripts/lib/build.sh"
  unshare -rn true || scenario_refuse "cannot create a network namespace (unshare -rn)"
  NOKV_BIN=$(build_nokv "$PROFILE") RESTORE_ISOLATED=1 exec unshare -rn "$0" "$@"
fi
ip link set lo up
scenario_workdir "$SCENARIO"
cd "$WORKDIR" || exit 1
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"
panics_watch "$WORKDIR"
declare -A PID
trap 'kill -9 "${PID[@]}" 2>/dev/null || true; wait 2>/dev/null' EXIT

fail() { echo "FAILED: $*" >&2 && exit 1; }
nokv() { "$NOKV_BIN" "$1" --addr "$ADDR" "${CLIENT_FLAGS[@]}" "${@:2}"; }
# For commands with subcommands, which take their flags last.
manage() { "$NOKV_BIN" "$@" --addr "$ADDR" "${CLIENT_FLAGS[@]}"; }

eventually() {
  local deadline=$((SECONDS + 180))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep 0.2
  done
}

# start_node N [FLAG…]
start_node() {
  : >"store-$1.out"
  "$NOKV_BIN" serve --workdir "store-$1" --addr "127.0.0.1:2016$1" --min-free-percent 0 --block-cache-mib 32 \
    --backup-location "file://$WORKDIR/backups" "${NODE_FLAGS[@]}" "${@:2}" >"store-$1.out" 2>>"store-$1.log" &
  PID[$1]=$!
  eventually grep -q ^ready: "store-$1.out"
}

kill_process() {
  kill -9 "${PID[$1]}"
  wait "${PID[$1]}" 2>/dev/null || true
  unset "PID[$1]"
}

# delete_nodes N…
delete_nodes() {
  local node
  for node in "$@"; do
    kill_process "$node"
    rm -r "store-$node"
  done
}
