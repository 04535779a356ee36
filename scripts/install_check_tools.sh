#!/usr/bin/env bash
# Installs the tools without which scripts/check.sh --full skips a step. With --long, also those of
# scripts/check_long.sh; with --quick, only the test runner.
# Debian's packages are installed as root or through sudo; the others go into NoKV's cache directory.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[[ $* =~ ^(|--quick|--long)$ ]] || { echo "Usage: scripts/install_check_tools.sh [--quick | --long]" >&2 && exit 2; }
# shellcheck source=scripts/setup.sh
source scripts/setup.sh
# shellcheck source=scripts/lib/redis.sh
source scripts/lib/redis.sh
# shellcheck source=scripts/lib/skip.sh
source scripts/lib/skip.sh

readonly CARGO_DENY=0.19.0 NEXTEST=0.9.132 SHELLCHECK=0.11.0
status=0
# After Ctrl+C, conda exits as it does after a failed download.
trap 'exit 130' INT

# from_conda PROGRAM PACKAGE: true if the program is installed, or conda-forge has provided it.
from_conda() {
  ! command -v "$1" >/dev/null || return 0
  mkdir -p "$NOKV_CACHE/tools/bin" && nokv_conda_install "$NOKV_CACHE/tools/$1" "$2" &&
    ln -sf "../$1/bin/$1" "$NOKV_CACHE/tools/bin/$1"
}

# Without nextest the same tests run, one executable after the other.
from_conda cargo-nextest "cargo-nextest=$NEXTEST" || true
[[ $* != --quick ]] || exit 0
# Debian has shellcheck too.
from_conda shellcheck "shellcheck=$SHELLCHECK" || true
# For TiKV's Python client, in scripts/compat.sh.
from_conda python3.11 python=3.11 || nokv_say "Python 3.11 was not installed"

# The Debian package of each program.
declare -A packages=([shellcheck]=shellcheck [go]=golang-go [mvn]=maven
  [column]=bsdextrautils [redis-cli]=redis-tools [npm]=npm [jq]=jq)
[[ $* != --long ]] || packages+=([tclsh]=tcl [ip]=iproute2 [faketime]=faketime [chromium]=chromium)
[[ $* != --long ]] || packages+=([debootstrap]=debootstrap [systemd-nspawn]=systemd-container [lintian]=lintian
  [dpkg-shlibdeps]=dpkg-dev)

missing=()
for program in "${!packages[@]}"; do
  command -v "$program" >/dev/null || missing+=("${packages[$program]}")
done
python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
if ((${#missing[@]} > 0)) && ! nokv_apt_install "${missing[@]}"; then
  nokv_say "failed to install ${missing[*]}; install them with your package manager"
  status=1
fi

# Debian 12 lacks this package, which must not keep the others from being installed.
has_java_25 || nokv_apt_install openjdk-25-jdk-headless || nokv_say "Java 25 was not installed"

# Compiling it takes several minutes.
from_conda cargo-deny "cargo-deny=$CARGO_DENY" ||
  env -u CARGO_TARGET_DIR cargo install --locked --root "$NOKV_CACHE/tools" "cargo-deny@$CARGO_DENY" || status=1

has_redis_server || install_redis_server "$NOKV_CACHE/tools/bin" || status=1

# Debian's Prometheus is only unpacked: installing it would start a service.
if [[ $* == --long ]] && ! command -v promtool >/dev/null && command -v apt-get >/dev/null; then
  mkdir -p "$NOKV_CACHE/prometheus" "$NOKV_CACHE/tools/bin"
  (cd "$NOKV_CACHE/prometheus" && rm -f ./*.deb && apt-get download prometheus && dpkg --extract ./*.deb .)
  ln -sf "$NOKV_CACHE"/prometheus/usr/bin/{prometheus,promtool} "$NOKV_CACHE/tools/bin"
fi

# SeaweedFS is the S3 server of scripts/scenarios/backup_s3.sh.
[[ $* != --long ]] || from_conda weed seaweedfs || nokv_say "SeaweedFS (weed) was not installed"
exit "$status"
