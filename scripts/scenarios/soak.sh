#!/usr/bin/env bash
# Runs three nodes with a memory limit under mixed load, a log backup and a feed; see --help. NOKV_BIN names the
# program; without it a release is built.
set -euo pipefail
scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=scripts/lib/build.sh
source "$scripts/lib/build.sh"

[[ " $* " == *" --help "* || " $* " == *" -h "* ]] || NOKV_BIN=$(build_nokv release)
export NOKV_BIN
exec python3 -B "$scripts/lib/soak.py" "$@"
