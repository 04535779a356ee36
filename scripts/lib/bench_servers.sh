# Starting and stopping the servers that the benchmarks compare: several systems at a time, each under a name, on
# empty directories and with its own defaults. Data is in $WORKDIR/data, what a process says in $WORKDIR/logs.
#
# The caller sources nodes.sh first and sets WORKDIR (an absolute path).
# shellcheck shell=bash

declare -A SERVER_PIDS=()    # name -> its process ids, separated by commas
declare -A SERVER_ADDRESS=() # name -> where its clients connect
LISTEN=() ADVERTISE=()       # the ports of the cluster that was started last
# With these, NoKV neither splits nor merges regions by itself.
# shellcheck disable=SC2034
readonly SERVERS_FIXED_REGIONS=(--region-min-mib 0 --region-max-mib 0 --hot-flow-kib 0)

# servers_ports COUNT: free ports, one a line.
servers_ports() { python3 -B "$NODES_LIB/topology.py" free-addresses "$1" | sed 's/^[^:]*:\([0-9]*\) .*/\1/'; }

# servers_spawn NAME MEMBER COMMAND…: its id is in NAME.pids before it can connect to anybody.
servers_spawn() {
  mkdir -p "$WORKDIR/data" "$WORKDIR/logs"
  : >"$WORKDIR/logs/$1-$2.log"
  (echo "$BASHPID" >>"$WORKDIR/data/$1.pids" && nodes_exec "${@:3}") >>"$WORKDIR/logs/$1-$2.log" 2>&1 &
  SERVER_PIDS[$1]+="${SERVER_PIDS[$1]:+,}$!"
}

# servers_await NAME COMMAND…: repeats the command until it succeeds.
servers_await() {
  local deadline=$((SECONDS + 120)) pid
  until "${@:2}" 2>/dev/null; do
    for pid in ${SERVER_PIDS[$1]//,/ }; do
      nodes_alive "$pid" || { nodes_say "$1 exited during startup: see $WORKDIR/logs/$1-*.log" && return 1; }
    done
    ((SECONDS < deadline)) || { nodes_say "$1 is not ready after 120 s: see $WORKDIR/logs/$1-*.log" && return 1; }
    sleep 0.1
  done
}

# servers_connect NAME ROUND_TRIP_MS: chooses the ports at which three members listen, and those at which the others
# reach them: a delaying proxy's, unless the round trip is 0.
servers_connect() {
  local routes=() member
  mapfile -t LISTEN < <(servers_ports 6)
  ADVERTISE=("${LISTEN[@]:0:3}")
  [[ $2 != 0 ]] || return 0
  for member in 0 1 2; do
    routes+=("0=${LISTEN[member]}")
  done
  servers_spawn "$1-proxy" 1 python3 -B "$NODES_LIB/delaying_proxy.py" "$2" "$WORKDIR/data/$1.pids" "${routes[@]}"
  servers_await "$1-proxy" grep -q '^ready:' "$WORKDIR/logs/$1-proxy-1.log"
  read -ra ADVERTISE < <(sed -n 's/^ready://p' "$WORKDIR/logs/$1-proxy-1.log")
}

# servers_nokv NAME BINARY ROUND_TRIP_MS [FLAG…]: three nodes with placement.
servers_nokv() {
  local id members=()
  servers_connect "$1" "$3"
  for id in 1 2 3; do
    members+=("--initial-cluster=$id=127.0.0.1:${ADVERTISE[id - 1]}")
  done
  for id in 1 2 3; do
    servers_spawn "$1" "$id" "$2" serve --store-id "$id" --workdir "$WORKDIR/data/$1-$id" "${members[@]}" \
      --addr "127.0.0.1:${LISTEN[id - 1]}" --advertise-addr "127.0.0.1:${ADVERTISE[id - 1]}" \
      --status-addr 127.0.0.1:0 "${@:4}"
  done
  for id in 1 2 3; do
    servers_await "$1" grep -q '^ready:' "$WORKDIR/logs/$1-$id.log"
  done
  SERVER_ADDRESS[$1]=127.0.0.1:${LISTEN[0]}
  servers_await "$1" "$2" regions --addr "${SERVER_ADDRESS[$1]}" --timeout 2 >"$WORKDIR/logs/$1.regions"
}

# servers_split NAME BINARY KEY…: splits the only region of a new cluster.
servers_split() {
  local region
  region=$(awk '$1 ~ /^[0-9]+$/ { print $1; exit }' "$WORKDIR/logs/$1.regions")
  "$2" region split --addr "${SERVER_ADDRESS[$1]}" "$region" "${@:3}" >"$WORKDIR/logs/$1.split"
}

# servers_split_for_ycsb NAME BINARY REGIONS: go-ycsb's keys end with a hash of up to 19 digits, which is below 9.22e18.
servers_split_for_ycsb() {
  local region starts=()
  for ((region = 1; region < $3; region++)); do
    starts+=("usertable:user$((100000 + 822000 * region / $3))")
  done
  (($3 == 1)) || servers_split "$1" "$2" "${starts[@]}"
}

# servers_spaces NAME BINARY: creates the spaces "plain" and "hashed", and waits until the second has three leaders.
servers_spaces() {
  "$2" space create plain --addr "${SERVER_ADDRESS[$1]}" >/dev/null
  "$2" space create hashed --shard-by hash --addr "${SERVER_ADDRESS[$1]}" >/dev/null
  servers_await "$1" servers_share_space "$@"
}

servers_share_space() {
  "$2" locate --space hashed --addr "${SERVER_ADDRESS[$1]}" {1..100} |
    awk '$4 ~ /^[0-9]+$/ && !seen[$4]++ { leaders++ } END { exit leaders != 3 }'
}

# servers_etcd NAME BINARY ROUND_TRIP_MS leader|all [FLAG…]: three members; clients connect to the leader, or to all.
servers_etcd() {
  local id cluster="" clients=()
  servers_connect "$1" "$3"
  for id in 1 2 3; do
    cluster+="${cluster:+,}$id=http://127.0.0.1:${ADVERTISE[id - 1]}"
    clients+=("127.0.0.1:${LISTEN[id + 2]}")
  done
  for id in 1 2 3; do
    servers_spawn "$1" "$id" "$2" --name "$id" --data-dir "$WORKDIR/data/$1-$id" --initial-cluster "$cluster" \
      --listen-client-urls "http://${clients[id - 1]}" --advertise-client-urls "http://${clients[id - 1]}" \
      --listen-peer-urls "http://127.0.0.1:${LISTEN[id - 1]}" \
      --initial-advertise-peer-urls "http://127.0.0.1:${ADVERTISE[id - 1]}" "${@:5}"
  done
  servers_await "$1" servers_etcd_leader "${clients[@]}" >"$WORKDIR/data/$1.leader"
  SERVER_ADDRESS[$1]=$(<"$WORKDIR/data/$1.leader")
  [[ $4 == leader ]] || SERVER_ADDRESS[$1]=$(IFS=, && echo "${clients[*]}")
}

# Prints the address of the member that leads; fails until all of them are healthy.
servers_etcd_leader() {
  local member leader=""
  for member in "$@"; do
    curl --noproxy '*' --fail --silent --max-time 2 --output /dev/null "http://$member/health" || return 1
    [[ $(curl --noproxy '*' --silent "http://$member/metrics") != *$'\netcd_server_is_leader 1'* ]] || leader=$member
  done
  [[ -n $leader ]] && echo "$leader"
}

# servers_gateway NAME BINARY: one node with its built-in Redis gateway. Its address is a port.
servers_gateway() {
  servers_spawn "$1" 1 "$2" serve --workdir "$WORKDIR/data/$1" --addr 127.0.0.1:0 --status-addr off --redis 127.0.0.1:0
  servers_await "$1" grep -q '^ready:' "$WORKDIR/logs/$1-1.log"
  SERVER_ADDRESS[$1]=$(sed -n 's/^redis listening on 127.0.0.1://p' "$WORKDIR/logs/$1-1.log")
}

# servers_kvrocks NAME BINARY: it syncs each write, as NoKV does. Its address is a port.
servers_kvrocks() {
  SERVER_ADDRESS[$1]=$(servers_ports 1)
  servers_spawn "$1" 1 "$2" --bind 127.0.0.1 --port "${SERVER_ADDRESS[$1]}" --dir "$WORKDIR/data/$1" \
    --log-dir stdout --rocksdb.write_options.sync yes
  servers_await "$1" grep -q 'Ready to accept connections' "$WORKDIR/logs/$1-1.log"
}

# Waits for the compactions after a load: until all servers together use less than a quarter of a core, or for 30 s.
servers_settle() {
  local deadline=$((SECONDS + 30)) before
  while ((SECONDS < deadline)); do
    before=$(servers_cpu_ticks)
    sleep 0.4
    (($(servers_cpu_ticks) - before >= 10)) || break
  done
}

# Prints the CPU time of all servers, in hundredths of a second.
servers_cpu_ticks() {
  local pid pids=${SERVER_PIDS[*]}
  for pid in ${pids//,/ }; do
    echo "$(<"/proc/$pid/stat")"
  done | awk '{ sub(/.*\)/, ""); ticks += $12 + $13 } END { print ticks + 0 }'
}

# Kills all servers and removes their data, which a graceful shutdown would only save. Fails if one has panicked.
servers_stop() {
  local pids
  IFS=', ' read -ra pids <<<"${SERVER_PIDS[*]}"
  SERVER_PIDS=()
  ((${#pids[@]} == 0)) || { kill -KILL "${pids[@]}" || true; wait "${pids[@]}" || true; } 2>/dev/null
  rm -rf "$WORKDIR/data"
  panics_check
}
