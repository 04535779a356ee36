#!/usr/bin/env bash
# Installs the tools without which scripts/check.sh skips a step. With --long, also those of scripts/check_long.sh.
# Debian's packages are installed as root or through sudo; the others go into NoKV's cache directory.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[[ $* == "" || $* == --long ]] || { echo "Usage: scripts/install_check_tools.sh [--long]" >&2 && exit 2; }
# shellcheck source=scripts/setup.sh
source scripts/setup.sh
# shellcheck source=scripts/lib/redis.sh
source scripts/lib/redis.sh

readonly CARGO_DENY=0.19.0
# The Debian package of each program.
declare -A packages=([shellcheck]=shellcheck [go]=golang-go [mvn]=maven [javac]=default-jdk-headless
  [column]=bsdextrautils [redis-cli]=redis-tools [npm]=npm)
[[ $* != --long ]] || packages+=([tclsh]=tcl [ip]=iproute2 [jq]=jq [faketime]=faketime [chromium]=chromium)
[[ $* != --long ]] || packages+=([debootstrap]=debootstrap [systemd-nspawn]=systemd-container [lintian]=lintian
  [dpkg-shlibdeps]=dpkg-dev)

missing=()
for program in "${!packages[@]}"; do
  command -v "$program" >/dev/null || missing+=("${packages[$program]}")
done
python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
if ((${#missing[@]} > 0)) && ! nokv_apt_install "${missing[@]}"; then
  nokv_say "failed to install ${missing[*]}; install them with your package manager"
  exit 1
fi

# conda-forge has a binary; compiling it takes several minutes.
if ! command -v cargo-deny >/dev/null && command -v micromamba >/dev/null; then
  micromamba create --yes --quiet --prefix "$NOKV_CACHE/tools" --override-channels --channel conda-forge \
    "cargo-deny=$CARGO_DENY" || nokv_say "conda-forge did not provide cargo-deny; compiling it"
fi
command -v cargo-deny >/dev/null ||
  env -u CARGO_TARGET_DIR cargo install --locked --root "$NOKV_CACHE/tools" "cargo-deny@$CARGO_DENY"

# After cargo-deny, because micromamba does not create its prefix in a folder that has other files.
has_redis_server || install_redis_server "$NOKV_CACHE/tools/bin"

# Debian's Prometheus is only unpacked: installing it would start a service.
if [[ $* == --long ]] && ! command -v promtool >/dev/null && command -v apt-get >/dev/null; then
  mkdir -p "$NOKV_CACHE/prometheus" "$NOKV_CACHE/tools/bin"
  (cd "$NOKV_CACHE/prometheus" && rm -f ./*.deb && apt-get download prometheus && dpkg --extract ./*.deb .)
  ln -sf "$NOKV_CACHE"/prometheus/usr/bin/{prometheus,promtool} "$NOKV_CACHE/tools/bin"
fi

# SeaweedFS is the S3 server of scripts/scenarios/backup_s3.sh.
if [[ $* == --long ]] && ! command -v weed >/dev/null && command -v micromamba >/dev/null; then
  micromamba create --yes --quiet --prefix "$NOKV_CACHE/seaweedfs" --override-channels --channel conda-forge seaweedfs
  mkdir -p "$NOKV_CACHE/tools/bin"
  ln -sf "$NOKV_CACHE/seaweedfs/bin/weed" "$NOKV_CACHE/tools/bin/weed"
fi
