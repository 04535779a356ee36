#!/usr/bin/env bash
# Fills the disks of a whole cluster, each a small file system in memory, and looks at what is left of it: new data is
# refused in time and by name, all nodes go on and come back from kill -9, deletions and reads are served, and with more
# room writes are. Then somebody else fills one disk to its last byte, and the other two nodes must go on.
# Before that, the Raft log that two nodes keep for a stopped third node must not fill their disks.
set -euo pipefail

usage() {
  cat <<'END'
Usage: sudo scripts/scenarios/full_disk.sh [--disk-mib N] [--workdir DIR] [--release]
  --disk-mib N    size of each of the three disks (default: 700)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/full-disk)
  --release       build with full optimisation (default: the test profile)
Environment: NOKV_BIN=FILE runs that binary instead of building one. Requires root, to mount the disks.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
DISK_MIB=700 WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --disk-mib DISK_MIB --workdir WORKDIR --release PROFILE=release -- "$@"
((EUID == 0)) || scenario_refuse "mounting the small disks requires root"
scenario_workdir full-disk
CONFIG="" NODE_COUNT=3 NODE_FLAGS=(--status-addr off)
readonly ROOT WORKDIR PROFILE CONFIG NODE_COUNT NODE_FLAGS DISK_MIB
readonly STORES=(store-1 store-2 store-3) VALUE="$WORKDIR/value" REFUSED="$WORKDIR/refused"
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"

nokv() { "$NOKV" "$1" "${FIND[@]}" --timeout 20 "${@:2}" 9>&-; }
free_mib() { df --output=avail -BM "$WORKDIR/$1" | tail -n 1 | tr -dc 0-9; }
fail() { echo "FAIL $*" && exit 1; }

clean_up() {
  local status=$? store
  nodes_stop_all || status=1
  for store in "${STORES[@]}"; do umount "$WORKDIR/$store" 2>/dev/null || true; done
  exit "$status"
}

make_disks() {
  local store
  for store in "${STORES[@]}"; do
    mkdir -p "$WORKDIR/$store"
    mount -t tmpfs -o "size=${DISK_MIB}m" nokv-full-disk "$WORKDIR/$store"
  done
  head -c 786432 /dev/urandom | base64 --wrap=0 >"$VALUE"
}

all_run() {
  local store
  for store in "${STORES[@]}"; do
    nodes_alive "${NODE_PID[$store]}" || fail "$store has exited, see $WORKDIR/logs/$store.log"
    echo "$store runs, with $(free_mib "$store") MiB free"
  done
}

# Values of 1 MiB, until one is refused; prints how many were taken.
fill() {
  local count=0
  while nokv put "fill-$count" --value-file "$VALUE" >/dev/null 2>"$REFUSED"; do
    count=$((count + 1))
    ((count < DISK_MIB)) || fail "more data was accepted than the disks can hold"
  done
  grep -q "nearly full" "$REFUSED" || fail "the refusal does not say why: $(<"$REFUSED")"
  echo "$count"
}

# What must be possible whatever the disks are like: reads, and deletions of the keys from $1 on.
reads_and_deletes() {
  local key
  nokv get fill-0 | cmp --quiet --bytes=1048576 - "$VALUE" || fail "fill-0 is not what was written"
  for ((key = $1; key < $1 + 5; key++)); do nokv delete "fill-$key" >/dev/null || fail "fill-$key is not deleted"; done
  echo "reads and deletions are served"
}

# Space that deletions free is given back without a restart, and writes are taken again.
deletions_make_room() {
  local key deadline=$((SECONDS + 120))
  for ((key = 1; key < $1; key++)); do nokv delete "fill-$key" >/dev/null || fail "fill-$key is not deleted"; done
  nokv gc --before 1s --yes >/dev/null || fail "old versions were not garbage collected"
  until nokv put again --value-file "$VALUE" >/dev/null 2>"$REFUSED"; do
    grep -q "nearly full" "$REFUSED" || fail "$(<"$REFUSED")"
    ((SECONDS < deadline)) || fail "the disks are still full two minutes after nearly all data was deleted"
    sleep 0.5
  done
  echo "new values are accepted again"
  all_run
}

# Overwrites 16 keys, each in its own region, with as many bytes as a disk holds.
overwrite_while_a_node_is_down() {
  local count keys=(log-{a..p})
  nodes_wait_state 120 hosted 3
  nodes_wait_state 120 whole
  "$NOKV" region split 1 "${keys[@]}" "${FIND[@]}" >/dev/null
  nodes_kill store-3
  for ((count = 1; count <= DISK_MIB; count++)); do
    nokv put "${keys[count % 16]}" --value-file "$VALUE" >/dev/null 2>"$REFUSED" ||
      fail "write $count was rejected: $(<"$REFUSED")"
    ((count % 32 != 0)) || nokv gc --before 1s --yes >/dev/null
  done
  echo "$DISK_MIB values of 1 MiB were accepted; store-1 has $(free_mib store-1) MiB free"
  nodes_start store-3
  nodes_wait_ready store-3 120
  nodes_wait_state 120 whole
}

main() {
  local store count
  NOKV=$(build_nokv "$PROFILE")
  trap clean_up EXIT
  make_disks
  nodes_open
  nodes_start_all
  say "One node is down while the same keys are overwritten"
  overwrite_while_a_node_is_down
  say "Three disks of $DISK_MIB MiB are filled"
  count=$(fill)
  echo "$count values of 1 MiB were accepted, then: $(<"$REFUSED")"
  all_run
  reads_and_deletes 1
  say "Nearly all data is deleted"
  deletions_make_room "$count"
  say "The disks are filled again, and every node is killed and restarted on the remaining space"
  fill >/dev/null
  for store in "${STORES[@]}"; do nodes_kill "$store"; done
  nodes_start_all
  all_run
  reads_and_deletes 1
  say "The disks grow"
  for store in "${STORES[@]}"; do mount -o "remount,size=$((2 * DISK_MIB))m" "$WORKDIR/$store"; done
  until nokv put more --value-file "$VALUE" >/dev/null 2>"$REFUSED"; do
    grep -q "nearly full" "$REFUSED" || fail "$(<"$REFUSED")"
  done
  echo "new values are accepted"
  say "Another process fills one disk completely"
  dd if=/dev/zero of="$WORKDIR/store-3/ballast" bs=64K 2>/dev/null || true
  for ((count = 0; count < 20; count++)); do
    nokv put "after-$count" --value-file "$VALUE" >/dev/null 2>"$REFUSED" && continue
    grep -q "nearly full" "$REFUSED" || fail "the other nodes stopped serving: $(<"$REFUSED")"
  done
  reads_and_deletes 11
}

main
