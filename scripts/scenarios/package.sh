#!/usr/bin/env bash
# Boots a clean Debian root with systemd, in a network of its own, and installs, runs, upgrades and removes the package
# there. Then runs the last stage of the container file in another clean root. Exits with 0 only if all of it held.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/package.sh [--workdir DIR] [--release]
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/package)
  --release       build with full optimisation (default: the test profile)
Needs root, debootstrap, systemd-container, dpkg-dev, lintian and jq.
Environment: NOKV_BIN=FILE packages that binary instead of building one.
A binary that needs a shared RocksDB library is replaced by a release build.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" PROFILE=dev BOOTED="" INIT=""
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --workdir WORKDIR --release PROFILE=release -- "$@"
((EUID == 0)) || scenario_refuse "needs root"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
[[ $PROFILE == dev ]] || use_system_compiler
NOKV_BIN=$(build_nokv "$PROFILE")
! needs_shared_rocksdb "$NOKV_BIN" || NOKV_BIN=$(use_system_compiler && NOKV_BIN="" build_nokv release)
export NOKV_BIN
scenario_workdir package
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"
panics_watch "$WORKDIR"
cd "$WORKDIR"
readonly CLEAN=${NOKV_CACHE:-$HOME/.cache/nokv}/debian-root DOCKERFILE=$ROOT/nokv/deploy/container/Dockerfile

fail() { echo "package: FAILED: $*" >&2 && exit 1; }
same() { [[ $2 == "$3" ]] || fail "$1: expected '$2', got '$3'"; }
# inside COMMAND…: runs it in the namespaces of $INIT.
inside() { nsenter --target "$INIT" --all env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin "$@"; }
shown() { echo "\$ $*" && inside "$@"; }
property() { inside systemctl show --value --property "$1" nokv; }
# eventually WHAT COMMAND…
eventually() {
  local deadline=$((SECONDS + 120))
  until "${@:2}" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out waiting for $1"
    sleep 0.2
  done
}
has_restarted() { [[ $(property NRestarts) == "$1" && $(property ActiveState) == active ]]; }
has_data() { same "$1" 1 "$(inside nokv get --addr 127.0.0.1:20160 apple)"; }

find_init() { INIT=$(pgrep --parent "$BOOTED" --newest) && [[ $(cat "/proc/$INIT/comm") == "$1" ]]; }
# boot ROOT PROGRAM ARGUMENT…: starts a container, and waits until its first process is PROGRAM.
boot() {
  systemd-nspawn --quiet --directory "$1" --private-network --register=no --keep-unit --link-journal=no \
    --console=pipe "${@:3}" </dev/null >"$1.log" 2>&1 &
  BOOTED=$!
  eventually "$2 to start; see $WORKDIR/$1.log" find_init "$2"
}
halt() {
  [[ -z $BOOTED ]] || { kill "$BOOTED" && wait "$BOOTED"; } || true
  BOOTED=""
}
trap 'halt; rm -rf --one-file-system "$WORKDIR/machine" "$WORKDIR/image"' EXIT

say "build and check the package"
"$ROOT/scripts/build_deb.sh" --out . && "$ROOT/scripts/build_deb.sh" --out . --revision 2
lintian --allow-root --fail-on error,warning nokv_*-1_*.deb
if [[ ! -d $CLEAN ]]; then
  rm -rf --one-file-system "$CLEAN.new"
  debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,adduser,procps bookworm "$CLEAN.new" >root.log
  mv "$CLEAN.new" "$CLEAN"
fi
cp -a "$CLEAN" machine
cp nokv_*-1_*.deb machine/first.deb && cp nokv_*-2_*.deb machine/second.deb
boot machine systemd --boot
eventually "systemd" inside systemctl is-active multi-user.target

say "install"
shown dpkg --install /first.deb
shown systemd-analyze verify --man=no nokv.service nokv@a.service nokv-replicator.service
same "the node before its first start" inactive "$(property ActiveState)"
shown systemctl enable --now nokv
shown nokv txn --addr 127.0.0.1:20160 put apple 1 -- put zebra 2
same "the node's user" nokv "$(inside ps -o user= "$(property MainPID)")"
shown systemctl reload nokv
has_data "after a reload"
same "restarts after a reload" 0 "$(property NRestarts)"

say "a second instance joins; one with invalid flags is not restarted"
echo 'NOKV_FLAGS="--addr 127.0.0.1:20161 --join 127.0.0.1:20160"' >machine/etc/default/nokv-b
shown systemctl start nokv@b
shown nokv store list --addr 127.0.0.1:20161
echo 'NOKV_FLAGS="--no-such-flag"' >machine/etc/default/nokv-c
! inside systemctl start nokv@c || fail "a node started with invalid flags"
same "the state after invalid flags" failed "$(inside systemctl show --value --property ActiveState nokv@c)"

say "a node that is killed is restarted, and so is one that hangs"
inside kill -KILL "$(property MainPID)"
eventually "the restart" has_restarted 1
has_data "after kill -9"
inside kill -STOP "$(property MainPID)"
eventually "the watchdog" has_restarted 2
has_data "after the watchdog"
same "restarts of the healthy instance" 0 "$(inside systemctl show --value --property NRestarts nokv@b)"

say "an upgrade leaves the node running"
before=$(property MainPID)
shown dpkg --install /second.deb
same "the node's process" "$before" "$(property MainPID)"
shown systemctl restart nokv
has_data "after the upgrade"

say "removal stops the nodes and keeps their data"
shown dpkg --purge nokv
! inside pgrep --exact nokv || fail "a node runs after the removal"
shown dpkg --install /second.deb
shown systemctl start nokv nokv@b
has_data "after removal and installation"
inside journalctl --no-pager --unit "nokv*" >journal.log
halt

say "the last stage of the container file"
cp -a "$CLEAN" image
instruction() { awk '/^FROM /{ stage = "" } { stage = stage $0 "\n" } END { printf "%s", stage }' "$DOCKERFILE" |
  sed -n "s/^$1 //p"; }
while read -r step; do
  chroot image sh -c "$step" </dev/null >>image-build.log 2>&1 || fail "$step"
done < <(instruction RUN)
install "$NOKV_BIN" "image$(instruction COPY | cut -d' ' -f3)"
mapfile -t start < <({ instruction ENTRYPOINT && instruction CMD; } | jq -r '.[]')
mapfile -t probe < <(instruction HEALTHCHECK | sed 's/.* CMD //' | jq -r '.[]')
boot image nokv --user "$(instruction USER | cut -d: -f1)" --setenv "$(instruction ENV)" \
  --kill-signal TERM "${start[@]}"
eventually "the health check" inside "$(instruction ENV)" "${probe[@]}"
shown "$(instruction ENV)" "${probe[@]}"
shown "$(instruction ENV)" nokv txn put apple 1 -- put zebra 2
halt
grep --quiet "store stopped" image.log || fail "the container's node did not shut down gracefully"
panics_check

say "all held"
