#!/usr/bin/env bash
# Backs up three nodes with TLS, users, a keyspace, an indexed bucket and every Redis type, deletes them, and restores
# the backup onto four new ones. The restore goes on although its command and then its owner are killed. Ends with
# 0 only if every interface answers as before and the same callers are refused.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/restore.sh [--mib N] [--workdir DIR] [--release]
  --mib N         plain data, in MiB (default: 120, enough to split regions)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/restore)
  --release       build with full optimisation (default: the test profile)
Needs curl, jq and openssl. Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" PROFILE=dev MIB=120 ADDR=127.0.0.1:20161,127.0.0.1:20162,127.0.0.1:20163
NODE_FLAGS=(--certs-dir certs --backup-rate-limit 0) CLIENT_FLAGS=(--certs-dir certs --user ann --timeout 60)
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --mib MIB --workdir WORKDIR --release PROFILE=release -- "$@"
# shellcheck source=scripts/lib/restore_nodes.sh
source "$ROOT/scripts/lib/restore_nodes.sh"
readonly BUCKET=/accounts/shop/buckets/users GATEWAY=(--http 127.0.0.1:8080 --redis 127.0.0.1:6379)

# http TOKEN PATH [CURL ARGUMENT…]
http() {
  curl -sS --noproxy '*' --cacert certs/ca.crt -H "Authorization: Bearer $1" "https://127.0.0.1:8080$2" "${@:3}"
}
status() { http "$@" -o /dev/null -w '%{http_code}\n'; }
# redis TOKEN COMMAND…
redis() {
  printf '%s\r\n' "AUTH $1" "${@:2}" QUIT |
    { openssl s_client -quiet -CAfile certs/ca.crt -connect 127.0.0.1:6379 2>/dev/null || true; } |
    tr -d '\r' | paste -s
}
all_follow() { manage auth status --json | jq -e "[.revision == .nodes[].revision] | all and length == $1"; }
is_writing() { nokv restore --status --json | jq -e '.files_done > 0 or .state == "writing"'; }
is_done() { nokv restore --status --json | jq -e '.state == "done"'; }

start_cluster() {
  local node
  start_node 1 "${GATEWAY[@]}"
  for ((node = 2; node <= $1; node++)); do start_node "$node" --join 127.0.0.1:20161; done
  eventually all_follow "$1"
}

answers() {
  http "$SHOP" "$BUCKET/kv?index=email&equals=eve@example.com" | jq -c .items
  echo "duplicate in a unique index: $(status "$SHOP" "$BUCKET/kv/twin" -X PUT -d '{"email":"eve@example.com"}')"
  redis "$SHOP" "GET s" "EXPIRETIME s" "HGETALL h" "SMEMBERS set" "ZRANGE z 0 -1 WITHSCORES" "LRANGE l 0 -1"
  echo "bob: $(http "$BOB" /kv/apple), $(status "$BOB" /kv/bank), $(redis "$BOB" "GET s" | grep -o NOPERM)"
  echo "shop outside of its account: $(status "$SHOP" /kv/apple)"
  echo "in the keyspace: $(nokv get hex:780000016b); raw: $(nokv get --raw note)"
  manage keyspace list
  echo "users: $(manage auth export | cksum); keys: $(http "$ANN" '/export?start=a&end=z' -f | grep -F '"key"' | cksum)"
}

say "three nodes with users and data"
for command in create-ca "create-node 127.0.0.1" "create-client ann"; do
  # shellcheck disable=SC2086 # several words
  "$NOKV_BIN" cert $command --certs-dir certs --ca-key ca.key >/dev/null 2>&1
done
start_cluster 3
{
  manage user create ann --role root && manage role create app && manage role grant app readwrite --prefix a
  manage user create bob --role app && manage keyspace create orders && manage auth enable
  nokv put apple red && nokv put bank 100 && nokv put hex:780000016b order && nokv put --raw note raw
} >/dev/null
ANN=$(manage token create ann 2>/dev/null) BOB=$(manage token create bob 2>/dev/null)
eventually all_follow 3
SHOP=$(http "$ANN" /accounts/shop -X PUT | jq -r .token)
eventually all_follow 3
http "$SHOP" "$BUCKET" -f -X PUT -H 'Content-Type: application/json' -o /dev/null \
  -d '{"indexes":[{"name":"email","path":"/email","unique":true}]}'
http "$SHOP" "$BUCKET/kv/eve" -f -X PUT -d '{"email":"eve@example.com"}'
redis "$SHOP" "SET s text EX 100000" "HSET h f v" "SADD set m" "ZADD z 1.5 m" "RPUSH l a b"
head -c $((MIB * 786432)) /dev/urandom | base64 -w 4096 |
  awk '{printf "{\"key\":\"data/%09d\",\"value\":\"%s\"}\n", NR, $0}' >data.ndjson
time http "$ANN" /load -f -X POST -T data.ndjson -H 'Content-Type: application/x-ndjson'

say "a full and an incremental backup"
manage backup create --hold-for 1h
redis "$SHOP" "RPUSH l c" && nokv put apple green
manage backup create --incremental
answers | tee before.txt
if ! grep -q 'bob: green, 403, NOPERM' before.txt || ! grep -q eve before.txt; then fail "unexpected answers"; fi

say "the cluster is deleted, and four new nodes restore it"
delete_nodes 1 2 3
start_cluster 4
"$NOKV_BIN" restore --addr "$ADDR" "${CLIENT_FLAGS[@]}" &
PID[command]=$!
eventually is_writing
kill_process command
nokv restore --status
kill_process 1
start_node 1 "${GATEWAY[@]}"
eventually is_done
answers >after.txt
diff before.txt after.txt || fail "the answers differ"
manage regions
panics_check
say "every interface answers as before"
