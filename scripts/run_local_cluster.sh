#!/usr/bin/env bash
# Builds NoKV and runs a whole cluster on this machine: three nodes with placement, or with --config or --static a
# static cluster, whose regions and timestamp server stand in a topology file. A gateway serves Redis and HTTP.
# Shows their logs, each line with its node's name, until Ctrl+C; then stops what it started.
# Run it again on the same workdir, also after kill -9 of anything, and it goes on where it was.
set -euo pipefail

# A shell that starts this in the background makes it ignore SIGINT, which bash could then never catch.
if [[ -n $(trap -p INT) && -z ${NOKV_SIGNALS_RESET:-} ]]; then
  NOKV_SIGNALS_RESET=1 exec env --default-signal=INT "${BASH_SOURCE[0]}" "$@"
fi

usage() {
  cat <<'END'
Usage: scripts/run_local_cluster.sh [--nodes N | --static | --config FILE] [--secure] [--workdir DIR] [--release]
                                    [--redis-port N] [--http-port N]
  --nodes N       number of nodes, on free ports (default: three, at the addresses in raft_config.example.json)
  --static        run the static cluster that raft_config.example.json describes
  --config FILE   run the static cluster that this topology file describes
  --secure        create certificates and require TLS on all ports (not with --static or --config)
  --workdir DIR   directory for data, backups, logs and process ids (default: artifacts/cluster in the repository)
  --redis-port N  port of the Redis protocol, or 0 for any; if it is in use, the next free port (default: 6379)
  --http-port N   the same for HTTP (default: 8080)
  --release       build with full optimisation, to measure performance (default: a quicker development build)
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

read_arguments() {
  while (($# > 0)); do
    case $1 in
      --config | --workdir | --nodes | --redis-port | --http-port)
        (($# > 1)) || { echo "run_local_cluster: $1 needs a value" >&2 && exit 2; }
        case $1 in
          --config) CONFIG=$2 ;;
          --workdir) WORKDIR=$2 ;;
          --nodes) NODE_COUNT=$2 ;;
          --redis-port) REDIS_PORT=$2 ;;
          --http-port) HTTP_PORT=$2 ;;
        esac
        shift 2
        ;;
      --static) PLACEMENT=0 && shift ;;
      --secure) SECURE=1 && shift ;;
      --release) PROFILE=release && shift ;;
      -h | --help) usage && exit 0 ;;
      *) echo "run_local_cluster: unknown argument: $1" >&2 && usage >&2 && exit 2 ;;
    esac
  done
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
CONFIG="" NODE_COUNT=0 NODE_FLAGS=() WORKDIR="" PROFILE=dev PLACEMENT=1 SECURE=0 REDIS_PORT=6379 HTTP_PORT=8080
read_arguments "$@"
for port in "$REDIS_PORT" "$HTTP_PORT"; do
  if [[ ! $port =~ ^(0|[1-9][0-9]{0,4})$ ]] || ((port > 65535)); then
    echo "run_local_cluster: --redis-port and --http-port must be 0 to 65535" >&2 && exit 2
  fi
done
[[ -z $CONFIG ]] || PLACEMENT=0
if [[ ! $NODE_COUNT =~ ^[0-9]$ || $PLACEMENT == 0 && $NODE_COUNT != 0 ]]; then
  echo "run_local_cluster: --nodes must be 1 to 9, and cannot be combined with --config or --static" >&2 && exit 2
fi
if [[ $SECURE == 1 && $PLACEMENT == 0 ]]; then
  echo "run_local_cluster: --secure cannot be combined with --config or --static" >&2 && exit 2
fi
# These variables hold the credentials of another cluster.
unset NOKV_CERTS_DIR NOKV_TOKEN_FILE NOKV_USER
WORKDIR=${WORKDIR:-$ROOT/artifacts/cluster$([[ $NODE_COUNT == 0 ]] || echo "-of-$NODE_COUNT")}
[[ $SECURE == 0 || $WORKDIR != "$ROOT"/artifacts/cluster* ]] || WORKDIR+=-secure
mkdir -p "$WORKDIR"
WORKDIR=$(realpath "$WORKDIR")
if [[ $NODE_COUNT == 0 ]]; then
  CONFIG=${CONFIG:-$ROOT/raft_config.example.json}
  [[ -r $CONFIG ]] || { echo "run_local_cluster: cannot read the topology file $CONFIG" >&2 && exit 2; }
  CONFIG=$(realpath "$CONFIG")
  if [[ $PLACEMENT == 1 && -d $WORKDIR/tso ]]; then
    echo "run_local_cluster: restarting the static cluster in $WORKDIR; use --workdir DIR for a new cluster" >&2
    PLACEMENT=0
  fi
fi
if [[ $NODE_COUNT != 0 && -s $WORKDIR/addresses ]] && (($(wc -l <"$WORKDIR/addresses") != NODE_COUNT)); then
  echo "run_local_cluster: $WORKDIR was created with --nodes $(wc -l <"$WORKDIR/addresses"); use that number and add" \
    "nodes with nokv serve --join, or choose another --workdir" >&2 && exit 2
fi
# All stores of a static cluster run this one binary.
readonly LATER_COMMITS=1
readonly ROOT CONFIG WORKDIR PROFILE NODE_COUNT PLACEMENT SECURE
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/certs.sh
source "$ROOT/scripts/lib/certs.sh"

declare -a FOLLOWERS=()  # process ids of the log readers
declare -a GATEWAY=()    # the command that runs the gateway

# Shows what a node says and logs from now on, under its name.
follow_log() {
  local logs="$WORKDIR/logs/$1"
  touch "$logs.out" "$logs.log"
  tail --quiet --lines=0 --follow=name --retry --pid=$$ "$logs.out" "$logs.log" 2>/dev/null 9>&- \
    > >(exec 9>&- sed -u "s/^/[$1] /") &
  FOLLOWERS+=("$!")
}

# The gateway is a process of its own, so that it keeps serving when a node is killed.
start_gateway() {
  local ports redis http certs=${NOKV_CERTS_DIR:-} find=("${FIND[@]}")
  ports=$(python3 -IS "$NODES_LIB/free_ports.py" "$REDIS_PORT" "$HTTP_PORT") || return 1
  read -r redis http <<<"$ports"
  ((REDIS_PORT == 0 || REDIS_PORT == redis)) || nodes_say "port $REDIS_PORT is in use, so Redis listens on port $redis"
  ((HTTP_PORT == 0 || HTTP_PORT == http)) || nodes_say "port $HTTP_PORT is in use, so HTTP listens on port $http"
  REDIS_PORT=$redis HTTP_PORT=$http
  [[ $PLACEMENT == 0 || -z $CONFIG ]] || find=(--addr "$(nodes_initial_cluster | sed 's/[0-9]*=//g')")
  GATEWAY=("$NOKV" gateway "${find[@]}" --redis "127.0.0.1:$redis" --http "127.0.0.1:$http")
  # With the nodes' certificate, the gateway needs no user of its own, also after `nokv auth enable`.
  [[ $SECURE == 0 ]] || GATEWAY+=(--ca-path "$certs/ca.crt" --cert-path "$certs/node.crt" --key-path "$certs/node.key")
  follow_log gateway
  nodes_start gateway "${GATEWAY[@]}"
  nodes_wait_ready gateway 30
}

stop_gateway() {
  [[ -z ${NODE_PID[gateway]:-} ]] || { nodes_end_process "${NODE_PID[gateway]}" && nodes_forget gateway; }
}

stop_everything() {
  trap '' INT TERM HUP
  # The gateway needs the nodes to finish its requests.
  stop_gateway
  ((${#NODE_PID[@]} == 0)) || nodes_say "stopping the cluster"
  nodes_stop_all || true
  ((${#FOLLOWERS[@]} == 0)) || kill "${FOLLOWERS[@]}" 2>/dev/null || true
}

# Prints its arguments as they must be typed in a shell.
quoted() { python3 -IS -c 'import shlex, sys; print(*map(shlex.quote, sys.argv[1:]))' "$@"; }

explain_gateway() {
  local scheme=http redis=(redis-cli -p "$REDIS_PORT") curl=(curl) certs=${NOKV_CERTS_DIR:-}
  if [[ $SECURE == 1 ]]; then
    local identity=(--cacert "$certs/ca.crt" --cert "$certs/client.me.crt" --key "$certs/client.me.key")
    scheme=https redis+=(--tls "${identity[@]}") curl+=("${identity[@]}")
  fi
  cat <<END
Redis, at 127.0.0.1:$REDIS_PORT:
  $(quoted "${redis[@]}") incr visits
HTTP, at 127.0.0.1:$HTTP_PORT:
  $(quoted "${curl[@]}") $scheme://127.0.0.1:$HTTP_PORT/kv/greeting
END
}

explain() {
  local name nokv find stores=("${NODES[@]}") scheme=http certificates=""
  nokv=$(quoted "$NOKV") find=$(quoted "${FIND[@]}")
  [[ $SECURE == 0 ]] || scheme=https certificates=" --certs-dir $(quoted "$NOKV_CERTS_DIR")"
  [[ -z $CONFIG ]] || stores=("${NODES[@]:1}")
  [[ $SECURE == 0 ]] || echo "For all commands: export NOKV_CERTS_DIR=$(quoted "$NOKV_CERTS_DIR") NOKV_USER=me"
  [[ $PLACEMENT == 0 ]] || find="--addr ${NODE_LISTENS[store-1]%% *}"
  cat <<END

The cluster is up. In another terminal:
  $nokv --help
  $nokv regions $find
  $nokv put $find greeting hello
  $nokv get $find greeting
  $nokv shell $find
END
  [[ $PLACEMENT == 0 ]] || cat <<END
  $nokv cluster status $find
  $nokv serve --workdir DIRECTORY --addr HOST:PORT$certificates --join ${NODE_LISTENS[store-1]%% *}
Enable backups, and restore a copy of the greeting:
  $nokv backup enable $(quoted "$WORKDIR/backups") --keep 1d $find
  $nokv restore $(quoted "$WORKDIR/backups") --prefix greeting --as restored/greeting $find
END
  [[ -z ${NODE_PID[gateway]:-} ]] || explain_gateway
  cat <<END
TiKV's and TinyKV's clients (gRPC): $(for name in "${stores[@]}"; do printf '%s ' "${NODE_LISTENS[$name]%% *}"; done)
Status pages:$(for name in "${stores[@]}"; do printf ' %s://%s/status' "$scheme" "${NODE_LISTENS[$name]##* }"; done)
END
  [[ -z $CONFIG ]] || echo "Timestamps: http://${NODE_LISTENS[tso]}/tso"
  cat <<END
Data, logs and process ids: $WORKDIR
Stop it with Ctrl+C.

Dashboard: $scheme://${NODE_LISTENS[${stores[0]}]##* }/ui/
END
}

# Says so when a node ends by itself, and how to have it back; ends when none is left.
watch_nodes() {
  local name pid status command
  while [[ ${#NODE_PID[@]} -gt 0 && ${!NODE_PID[*]} != gateway ]]; do
    for name in "${!NODE_PID[@]}"; do
      pid=${NODE_PID[$name]} status=0
      [[ ! -d /proc/$pid ]] || continue
      wait "$pid" 2>/dev/null || status=$?
      nodes_forget "$name"
      nodes_say "$name (process $pid) exited with status $status. To restart it, run in any terminal:"
      command=("${GATEWAY[@]}")
      [[ $name == gateway ]] || mapfile -t command <<<"$(nodes_command "$name")"
      nodes_say "  $(quoted "${command[@]}")"
    done
    sleep 0.3 9>&-
  done
  nodes_say "all nodes have exited"
  return 1
}

trap 'exit 0' INT TERM HUP
trap stop_everything EXIT
NOKV=$(build_nokv "$PROFILE" alone)
[[ $SECURE == 0 ]] || certs_make "$NOKV" "$WORKDIR" me
[[ $PLACEMENT == 1 ]] || "$NOKV" config check --config "$CONFIG"
nodes_open
[[ $PLACEMENT == 0 ]] || mkdir -p "$WORKDIR/backups"
for node in "${NODES[@]}"; do
  follow_log "$node"
done
nodes_start_all
start_gateway || { stop_gateway && nodes_say "the cluster runs without Redis and HTTP"; }
explain
watch_nodes
