# The long-lived clients of scripts/scenarios/upgrade.sh: a gateway with one Redis connection, and a change feed. Both
# are of the old release, and are never restarted. The connection is file descriptor 8, so nothing can reconnect it.
# shellcheck shell=bash disable=SC2154

REDIS_PID=""

# connect_to_gateway NAME BINARY: starts it first.
connect_to_gateway() {
  nodes_start "$1" "$2" gateway --redis 127.0.0.1:0 "${FIND[@]}"
  nodes_wait_ready "$1" 120
  exec 8<>"/dev/tcp/127.0.0.1/$(sed -n 's/^ready: .*://p' "$WORKDIR/logs/$1.out")"
}

# Sends a command, and leaves a reply of one line in REPLY.
redis() {
  printf '%s\r\n' "$*" >&8
  read -r -t 60 -u 8 || fail "the Redis connection has ended, or is silent"
  REPLY=${REPLY%$'\r'}
}

# Writes until the file `stop` exists. Lines of $REDIS: unix milliseconds, outcome, key, reply.
write_redis_keys() {
  local count=0 outcome
  until [[ -e $WORKDIR/stop ]]; do
    count=$((count + 1)) outcome=acknowledged
    redis SET "redis-$count" "value-$count"
    [[ $REPLY == +OK ]] || outcome=failed
    echo "$(now_ms) $outcome redis-$count $REPLY" >>"$REDIS"
    sleep 0.1
  done
}

clients_begin() {
  mark_moment
  nodes_start old-feed "$OLD" changes --prefix key- --from "$MOMENT" "${FIND[@]}"
  connect_to_gateway old-gateway "$OLD"
  write_redis_keys 9>&- &
  REDIS_PID=$!
}

# verify_redis_keys GATEWAY
verify_redis_keys() {
  local key count=0
  while read -r key; do
    redis GET "$key"
    [[ $REPLY != \$[0-9]* ]] || read -r -t 60 -u 8
    [[ $REPLY == "value-${key#redis-}"$'\r' ]] || fail "$1 reads the acknowledged key $key as $REPLY"
    count=$((count + 1))
  done < <(awk '$2 == "acknowledged" { print $3 }' "$REDIS")
  ((count > 0)) || fail "no Redis write was acknowledged"
  echo "$1 reads all $count acknowledged Redis keys"
}

# The feed may repeat a change. Any other event, such as `invalidated`, is a difference.
feed_is_complete() { cut -f2- "$WORKDIR/logs/old-feed.out" | sort -u | cmp - "$WORKDIR/expected"; }

# Call it once the load has ended and `stop` exists.
clients_verify() {
  local name
  wait "$REDIS_PID"
  REDIS_PID=""
  verify_redis_keys old-gateway
  "$NEW" scan key- key. --limit 100000 "${FIND[@]}" | sed 's/^/put\t/' | sort >"$WORKDIR/expected"
  [[ -s $WORKDIR/expected ]] || fail "the load has written no keys"
  nodes_alive "${NODE_PID[old-feed]}" || fail "old-feed has exited: see $WORKDIR/logs/old-feed.log"
  eventually feed_is_complete
  echo "old-feed has printed all $(wc -l <"$WORKDIR/expected") keys of the load with their values, and nothing else"
  for name in old-gateway old-feed; do
    echo "$name is still process ${NODE_PID[$name]}"
    end_process "$name"
  done
  connect_to_gateway new-gateway "$NEW"
  verify_redis_keys new-gateway
  end_process new-gateway
}
