#!/usr/bin/env bash
# A node's gateway beside redis-server and etcd's JSON gateway, in turns; prints medians and ratios.
#
#   scripts/bench/gateway.sh [--turns 3] [--against BINARY [--requests 100000]]
#
# --against compares SET, INCR and LPUSH with another build of nokv instead, and needs only redis-benchmark.
#
# Needs redis-server, redis-benchmark, wrk, curl and etcd. NOKV_BIN names a program to measure; without it a release is
# built. redis-server syncs each write before it replies (appendfsync always), as NoKV does.
set -euo pipefail
cd "$(dirname "$0")/../.."

turns=3
against=
requests=100000
while (($#)); do
  case $1 in
    --turns) turns=${2:?--turns takes a number}; shift 2 ;;
    --against) against=${2:?--against takes a nokv binary}; shift 2 ;;
    --requests) requests=${2:?--requests takes a number}; shift 2 ;;
    *) echo "unknown argument: $1; usage: $0 [--turns N] [--against BINARY [--requests N]]" >&2; exit 2 ;;
  esac
done
programs=(redis-server wrk curl etcd)
[[ -z $against ]] || programs=("$against")
for program in redis-benchmark "${programs[@]}"; do
  command -v "$program" >/dev/null || { echo "$program not found: install it, or add it to PATH" >&2; exit 2; }
done
# shellcheck source=scripts/lib/build.sh
source scripts/lib/build.sh
NOKV_BIN=$(build_nokv release alone)

dir=$(mktemp -d)
pids=()
finish() {
  ((${#pids[@]} == 0)) || kill "${pids[@]}" 2>/dev/null || true
  wait
  rm -rf "$dir"
}
trap finish EXIT
free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
await() {
  for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
  echo "failed to start: $*" >&2
  exit 1
}

# rate PORT REQUESTS FLAGS…: requests a second
rate() { redis-benchmark -p "$1" -n "$2" -c 50 -d 64 --csv "${@:3}" | tail -1 | cut -d, -f2 | tr -d '"'; }
http() { wrk -t1 -c50 -d4s "$@" | awk '/^Requests\/sec/ {print $2}'; }
pair() { echo "$1|$2|$3" >>"$dir/rates"; }
report() {
  python3 - "$dir/rates" <<'PYTHON'
import statistics
import sys

rates: dict[str, list[tuple[float, float]]] = {}
for line in open(sys.argv[1], encoding="utf-8"):
    name, ours, theirs = line.split("|")
    rates.setdefault(name, []).append((float(ours), float(theirs)))
print(f"{'requests a second':18} {'NoKV':>10} {'other':>10} {'ratio':>6}")
for name, pairs in rates.items():
    ours, theirs = (statistics.median(side) for side in zip(*pairs, strict=True))
    print(f"{name:18} {ours:10,.0f} {theirs:10,.0f} {ours / theirs:6.2f}")
PYTHON
}

# serve NAME BINARY
serve() {
  "$2" serve --workdir "$dir/$1" --addr 127.0.0.1:0 --status-addr off --redis 127.0.0.1:0 \
    --http 127.0.0.1:0 >"$dir/$1.out" 2>"$dir/$1.log" & pids+=($!)
  await grep -q '^ready:' "$dir/$1.out"
}
# port_of NAME PROTOCOL
port_of() { sed -n "s/^$2 listening on 127.0.0.1:\([0-9]*\)$/\1/p" "$dir/$1.out"; }
serve nokv "$NOKV_BIN"
nokv_redis=$(port_of nokv redis)
nokv_http=$(port_of nokv http)

if [[ -n $against ]]; then
  serve other "$against"
  other=$(port_of other redis)
  # both NAME FLAGS…: the builds take turns in going first.
  both() {
    local ours theirs
    ((turn % 2)) || theirs=$(rate "$other" "$requests" "${@:2}")
    ours=$(rate "$nokv_redis" "$requests" "${@:2}")
    ((turn % 2 == 0)) || theirs=$(rate "$other" "$requests" "${@:2}")
    pair "$1" "$ours" "$theirs"
  }
  for port in "$nokv_redis" "$other"; do rate "$port" "$requests" -r 100000 -t set -P 100 >/dev/null; done
  for turn in $(seq "$turns"); do
    both 'SET' -r 100000 -t set
    both 'INCR of one key' -t incr
    both 'INCR' -r 100000 -t incr
    both 'LPUSH' -t lpush
  done
  report
  exit
fi

redis=$(free_port)
mkdir "$dir/redis"
redis-server --port "$redis" --bind 127.0.0.1 --dir "$dir/redis" --appendonly yes --appendfsync always --save '' \
  >"$dir/redis.log" & pids+=($!)
# redis-benchmark itself would try for ever.
is_open() { (exec 3<>"/dev/tcp/127.0.0.1/$1"); }
await is_open "$redis"

etcd=$(free_port)
peers=$(free_port)
etcd --data-dir "$dir/etcd" --listen-client-urls "http://127.0.0.1:$etcd" --log-level error \
  --advertise-client-urls "http://127.0.0.1:$etcd" --listen-peer-urls "http://127.0.0.1:$peers" \
  --initial-advertise-peer-urls "http://127.0.0.1:$peers" --initial-cluster "default=http://127.0.0.1:$peers" \
  >"$dir/etcd.log" 2>&1 & pids+=($!)
await curl --fail "http://127.0.0.1:$etcd/health"

value=$(printf 'v%.0s' $(seq 64))
curl -sf --request PUT --data "$value" "http://127.0.0.1:$nokv_http/kv/apple"
curl -sf --output /dev/null "http://127.0.0.1:$etcd/v3/kv/put" \
  --data "{\"key\":\"YXBwbGU=\",\"value\":\"$(printf %s "$value" | base64 --wrap=0)\"}"
cat >"$dir/range.lua" <<'LUA'
wrk.method = "POST"
wrk.body = '{"key":"YXBwbGU="}'
wrk.headers["Content-Type"] = "application/json"
LUA

rate "$redis" 100000 -r 100000 -t set -P 100 >/dev/null
rate "$nokv_redis" 100000 -r 100000 -t set -P 100 >/dev/null
for _ in $(seq "$turns"); do
  pair 'GET' "$(rate "$nokv_redis" 50000 -r 100000 -t get)" "$(rate "$redis" 50000 -r 100000 -t get)"
  pair 'SET' "$(rate "$nokv_redis" 30000 -r 100000 -t set)" "$(rate "$redis" 30000 -r 100000 -t set)"
  pair 'INCR of one key' "$(rate "$nokv_redis" 30000 -t incr)" "$(rate "$redis" 30000 -t incr)"
  pair 'GET -P 16' "$(rate "$nokv_redis" 100000 -r 100000 -t get -P 16)" \
    "$(rate "$redis" 300000 -r 100000 -t get -P 16)"
  pair 'HTTP GET' "$(http "http://127.0.0.1:$nokv_http/kv/apple")" \
    "$(http -s "$dir/range.lua" "http://127.0.0.1:$etcd/v3/kv/range")"
done
report
